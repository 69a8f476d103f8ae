// Limits what the drafts of one answer add to its stream. A draft is a preliminary output, or stored data with an id.
//
// Each version of a draft replaces the previous one, so sending all of them costs the square of its size. A token bucket lets them pass
// until it is empty. After that, only the latest version of each draft is held, and sent when the bucket has refilled.
// No other chunk is held or dropped, because it may be a delta.
import { now, startTimer } from '../../backend/clock.js';

/** @import { UIMessageChunk } from 'ai' */

// A draft of 20 kB is updated twice a second. Occasional updates, such as a status, fit into the burst and keep their order.
const BYTES_PER_SECOND = 40_000;
const BURST_BYTES = 60_000;
// Many large drafts at once exceed the rate instead of falling further behind.
const PAUSE_MS_MAX = 2_000;
// The held versions enter the stream's buffer at once, so they must fit into it.
const HELD_BYTES_MAX = 1024 * 1024;
// A step can be reset, and the next step can use the same ids for its calls.
const BOUNDARY = /^(finish|(start|finish|reset)-step)$/;

/** Identifies the part that a chunk updates. @param {UIMessageChunk} chunk */
function keyOf(chunk) {
  if ('toolCallId' in chunk) return JSON.stringify(['tool', chunk.toolCallId]);
  return 'data' in chunk && !chunk.transient && typeof chunk.id === 'string'
    ? JSON.stringify([chunk.type, chunk.id])
    : undefined;
}

export class Throttle {
  #send;
  /** @type {Map<string, { chunk: UIMessageChunk, bytes: number }>} */
  #held = new Map();
  #heldBytes = 0;
  /** The parts that this step has sent. The first version of a data part determines its position, so it is never held. @type {Set<string>} */
  #sentKeys = new Set();
  /** When the bucket is no longer empty. */
  #dueAt = -Infinity;
  /** @type {(() => void) | null} */
  #cancelTimer = null;

  /** @param {(chunk: UIMessageChunk, bytes: number) => number} send Returns how many bytes it has sent. A timer can call it, so it must not throw. */
  constructor(send) {
    this.#send = send;
  }

  /** @param {UIMessageChunk} chunk @param {number} bytes */
  add(chunk, bytes) {
    const key = keyOf(chunk);
    const isDraft =
      key && ('data' in chunk ? this.#sentKeys.has(key) : chunk.type === 'tool-output-available' && chunk.preliminary);
    if (isDraft) return this.#hold(key, chunk, bytes);
    const isBoundary = BOUNDARY.test(chunk.type);
    if (isBoundary || (key && this.#held.has(key))) this.flush();
    if (isBoundary) this.#sentKeys.clear();
    if (key) this.#sentKeys.add(key);
    this.#send(chunk, bytes);
  }

  /** Sends the held versions now. */
  flush() {
    this.#cancelTimer?.();
    this.#cancelTimer = null;
    this.#dueAt = Math.max(this.#dueAt, now() - (1000 * BURST_BYTES) / BYTES_PER_SECOND);
    for (const { chunk, bytes } of this.#held.values()) {
      this.#dueAt += (1000 * this.#send(chunk, bytes)) / BYTES_PER_SECOND;
    }
    this.#dueAt = Math.min(this.#dueAt, now() + PAUSE_MS_MAX);
    this.#held.clear();
    this.#heldBytes = 0;
  }

  /** @param {string} key @param {UIMessageChunk} chunk @param {number} bytes */
  #hold(key, chunk, bytes) {
    this.#heldBytes += bytes - (this.#held.get(key)?.bytes ?? 0);
    this.#held.set(key, { chunk, bytes });
    const waitMs = this.#dueAt - now();
    if (waitMs <= 0 || this.#heldBytes > HELD_BYTES_MAX) this.flush();
    else this.#cancelTimer ??= startTimer(waitMs / 1000, () => this.flush());
  }
}
