// Types of `wrs-client/stream`.
import type { Connection } from '../wrs.js';

/**
 * - `waiting`, `streaming`: before and after the first message.
 * - `stalled`: connected, but no message for 30 s. The task is queued, the writer has died, or the stream has expired
 *   before this reader got a message. It can continue.
 * - `done`, `failed`: as the writer's last message says. A refused subscription is `failed`.
 * - `stopped`: the stream was closed or deleted without such a message.
 * - `incomplete`: a part of the output is missing, a message was unreadable, or the stream has expired while this reader was disconnected.
 *   Such an output is never `done`.
 */
export type StreamStatus = 'waiting' | 'streaming' | 'stalled' | 'done' | 'failed' | 'stopped' | 'incomplete';

/** A value that the writer has passed to `out.event`. */
export interface StreamEvent<Data = unknown> {
  /** The length of `text` before the event. */
  readonly position: number;
  readonly data: Data;
}

export interface StreamView<Result = unknown, Progress = unknown, Data = unknown> {
  /** All text of the current attempt. */
  readonly text: string;
  /** All events of the current attempt, in order. */
  readonly events: readonly StreamEvent<Data>[];
  /** Increases whenever another writer replaces the output. It is 0 before the first message. */
  readonly attempt: number;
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
export function readStream<Result = unknown, Progress = unknown, Data = unknown>(
  relay: Connection, channel: string, onChange: (view: StreamView<Result, Progress, Data>) => void): () => void;
