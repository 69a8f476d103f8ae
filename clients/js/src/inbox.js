// Delivers the messages of one channel: tracks the cursor, drops duplicates and own messages, and reports gaps.
import { asCursor, distance, splitCursor } from './cursor.js';
import { ENDED, createEvent, markOpen, messageEvent } from './events.js';
import { checkSegment } from './segments.js';

/** @import { Fields } from './internal.js' */
/** @typedef {import('./events.js').Emitter & { evicted: number }} Target */
/** @typedef {{ event: Event, before: string | null, cursor?: string, match?: unknown }} Held `match` is an own message that it may be. */

// At most this many events wait for a receipt.
const HELD_MAX = 10_000;

export class Inbox {
  /** The cursor of the last message that was received. @type {string | null} */
  #position;
  /** Where to start while there is no cursor. */
  #start;
  /** Events that are not delivered yet, oldest first. @type {Held[]} */
  #held = [];
  #target;
  #echoes;
  #waitsForReceipts;

  /**
   * @param {Target} target @param {unknown} since @param {import('./echo-filter.js').EchoFilter<any>} echoes
   * @param {boolean} waitsForReceipts Whether a message that resembles an own one waits for the receipt, or is dropped at once.
   */
  constructor(target, since, echoes, waitsForReceipts) {
    this.#target = target;
    this.#position = asCursor(since);
    this.#start = checkSegment(String(since || 'now'));
    this.#echoes = echoes;
    this.#waitsForReceipts = waitsForReceipts;
  }

  /** The cursor from which the application can resume. It never passes an undelivered message. */
  get cursor() {
    return this.#held.length ? this.#held[0].before : this.#position;
  }

  set cursor(cursor) {
    this.#position = cursor;
  }

  /** The cursor from which a new transport resumes. */
  get position() {
    return this.#position;
  }

  get start() {
    return this.#start;
  }

  /** Handles the start or the resumption of the subscription. @param {Fields} fields */
  onOpen({ cursor = null, resume, lost, evicted }) {
    const before = this.#position;
    let missed = /** @type {number | null} */ (0);
    if (resume === 'gap') {
      missed = lost === null ? null : Math.max(0, splitCursor(cursor)[1] - splitCursor(before)[1] || 0);
    }
    if (missed !== 0 || !cursor || !before) this.#position = cursor;
    this.#target.evicted ||= evicted ?? 0;
    markOpen(this.#target, { evicted: evicted ?? 0 });
    if (missed !== 0) this.#enqueue({ event: createEvent('gap', { lost: missed }), before });
  }

  /** @param {Fields} received The message as the transport has reported it. @param {Fields} fields The fields of its event. */
  onMessage(received, fields = received) {
    const [{ cursor }, before] = [received, this.#position];
    // A new transport starts at a cursor that the previous one may have passed since.
    if (distance(cursor, before) <= 0) return;
    // The server's error messages have no cursor, and leave the position unchanged.
    this.#position = cursor || before;
    this.#enqueue({ event: messageEvent(fields, before), before, cursor, match: this.#echoes.findMatch(received) });
  }

  /** @param {Fields} fields */
  onGap({ cursor, lost }) {
    const before = this.#position;
    this.#position = cursor ?? before;
    this.#enqueue({ event: createEvent('gap', { lost }), before });
  }

  /** Delivers events in order, up to the first that waits for a receipt. */
  deliver() {
    while (this.#held.length && this.#target.readyState < ENDED) {
      const { event, cursor, match } = this.#held[0];
      if (this.#waitsForReceipts && this.#echoes.isExpected(match) && this.#held.length < HELD_MAX) return;
      this.#held.shift();
      const isOwn = this.#echoes.isConfirmed(cursor) || (!this.#waitsForReceipts && this.#echoes.forget(match));
      if (!isOwn) this.#target.dispatchEvent(event);
    }
  }

  /** Delivers the events that wait for a receipt, so that the last messages of a stream are not lost. */
  flush() {
    for (const { event } of this.#held.splice(0)) this.#target.dispatchEvent(event);
  }

  /** @param {Held} held */
  #enqueue(held) {
    this.#held.push(held);
    this.deliver();
  }
}
