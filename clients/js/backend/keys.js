// Numbered idempotency keys, `~PUBLISHER.SEQUENCE.FLOOR`.
//
// A channel keeps one record per publisher instead of one per message, so the traffic of others cannot displace a key before its retry.
import { randomId } from './random-id.js';

/** The server refuses a sequence that is this far above its floor. */
export const UNSETTLED_MAX = 256;
/** The length of a key whose numbers have 16 digits. */
export const KEY_LENGTH_MAX = 57;
// Copies of a memory snapshot would repeat each other's keys, and the server would confirm their messages without storing them. Only the
// wall clock shows that a process was restored, so a publisher is reused for no longer than this after it was last borrowed.
const REUSE_MS_MAX = 5000;

/** Numbers the messages of one borrower at a time. */
export class Publisher {
  #id = randomId(16);
  #next = 0;
  #floor = 0;
  // Not the time of its return, because a call that runs during a snapshot returns its publisher in every copy.
  #borrowedAt = Date.now();

  /** Prepares for the next borrower. Returns false if this publisher must be discarded instead. */
  renew() {
    const time = Date.now();
    if (Math.abs(time - this.#borrowedAt) > REUSE_MS_MAX) return false;
    this.#borrowedAt = time;
    return true;
  }

  /** The key for a new message. At most `UNSETTLED_MAX` may be taken between two calls of `settle`. */
  nextKey() {
    return `~${this.#id}.${this.#next++}.${this.#floor}`;
  }

  /** Declares that no earlier message will be sent again, which lets the server forget them. */
  settle() {
    this.#floor = this.#next;
  }
}

/** The idle publishers of a client. It never holds more than were once borrowed at the same time. */
export class PublisherPool {
  /** @type {Publisher[]} */
  #idle = [];

  /** Prefers the publisher that was returned last, so that the server needs few records. */
  borrow() {
    for (let publisher = this.#idle.pop(); publisher; publisher = this.#idle.pop()) {
      if (publisher.renew()) return publisher;
    }
    return new Publisher();
  }

  /** @param {Publisher} publisher */
  giveBack(publisher) {
    publisher.settle();
    this.#idle.push(publisher);
  }
}
