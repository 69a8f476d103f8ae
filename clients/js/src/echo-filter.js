// Recognizes a client's own messages, for `echo: false`.
//
// The server skips them only if they are published on the WebSocket that is subscribed, and never in a replay of the history. A message
// is recognized exactly by the cursor in its receipt. Before the receipt, and on a channel without a history, only its content is known.
import { distance } from './cursor.js';

/** @import { Fields, Outgoing } from './internal.js' */

// At most this many messages, and this many receipts, are remembered. The messages of older ones are delivered.
const ENTRIES_MAX = 10_000;

/** @template Content */
export class EchoFilter {
  /** Own messages whose cursor is unknown. @type {Set<Outgoing<Content>>} */
  #expected = new Set();
  /** The last cursor and the number of messages of each receipt. @type {{ last: string, count: number }[]} */
  #receipts = [];
  #resembles;

  /** @param {(sent: Outgoing<Content>, received: Fields) => unknown} resembles */
  constructor(resembles) {
    this.#resembles = resembles;
  }

  /** @param {Outgoing<Content>} message */
  expect(message) {
    this.#expected.add(message);
    if (this.#expected.size > ENTRIES_MAX) this.forget(this.#expected.values().next().value);
  }

  /** @param {any} message */
  isExpected(message) {
    return this.#expected.has(message);
  }

  /** Returns whether the message was expected. @param {any} message */
  forget(message) {
    return this.#expected.delete(message);
  }

  /** @param {(message: Outgoing<Content>) => unknown} predicate */
  forgetIf(predicate) {
    for (const message of this.#expected) if (predicate(message)) this.forget(message);
  }

  /** Finds an expected message that may be the received one. @param {Fields} received */
  findMatch(received) {
    for (const message of this.#expected) if (this.#resembles(message, received)) return message;
  }

  /** Records the receipt for `count` consecutive messages. @param {string} last @param {number} count */
  confirm(last, count) {
    if (this.#receipts.push({ last, count }) > ENTRIES_MAX) this.#receipts.shift();
  }

  /** Whether a receipt covers this cursor. Messages arrive in order, so the receipts before it are dropped. @param {string} [cursor] */
  isConfirmed(cursor) {
    this.#receipts = this.#receipts.filter(({ last }) => !(distance(last, cursor) < 0));
    return this.#receipts.some(({ last, count }) => distance(last, cursor) < count);
  }
}
