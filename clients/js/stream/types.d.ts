// Types of `wrs-client/stream`.
import type { Connection } from '../wrs.js';

/**
 * - `waiting`, `streaming`: before and after the first message.
 * - `stalled`: connected, but no message for 30 s. The task is queued, the writer has died, or the stream has expired. It can continue.
 * - `done`, `failed`: as the writer's last message says. A refused subscription is `failed`.
 * - `stopped`: the stream was closed or deleted without such a message.
 * - `incomplete`: messages were evicted, missed or unreadable. Such a stream is never `done`.
 */
export type StreamStatus = 'waiting' | 'streaming' | 'stalled' | 'done' | 'failed' | 'stopped' | 'incomplete';

export interface StreamView<Result = unknown, Progress = unknown> {
  /** All text of the current attempt. */
  readonly text: string;
  /** The latest progress of the current attempt. */
  readonly progress: Progress | null;
  readonly result: Result | null;
  /** The error that the writer has set, or a text that explains a refusal or an unreadable message. */
  readonly error: unknown;
  readonly status: StreamStatus;
}

/**
 * Reads a stream from its start. Calls `onChange` with the first view, and then with a new view after each change.
 * Throws like `relay.subscribe`.
 * @returns A function that stops reading. Reading also stops at the end of the stream.
 */
export function readStream<Result = unknown, Progress = unknown>(
  relay: Connection, channel: string, onChange: (view: StreamView<Result, Progress>) => void): () => void;
