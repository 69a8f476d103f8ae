// Publishes the messages of one channel in order, and retries them while that cannot create a duplicate.
//
// After a failure, the queue waits for all outstanding results, and then starts over with the first message that can be retried. On a
// WebSocket, the server skips the messages after a failed one. If one has overtaken it nevertheless, the failed one is rejected,
// because a retry would change the order.
//
// A message without a key of the application gets a numbered one, `~PUBLISHER.SEQUENCE.FLOOR`. The server keeps one record per publisher,
// and forgets the sequences below the floor, which is the oldest unsettled message.
//
// A message with a slot replaces an earlier one in that slot, unless that may have been published. Only one per slot is in flight, because
// a connection that has stalled would otherwise collect messages that can no longer be replaced.
import { CLOSED, NO_RECEIPT, isFailure, isOutcomeUnknown, isRefusal } from './errors.js';
import { toBase64 } from './payload.js';

/** @import { Fields, Outgoing, Publisher, Sequencer, Stamp } from './internal.js' */

/**
 * @template Content
 * @typedef {object} SendQueueOwner
 * @property {import('./link.js').Link<any>} link
 * @property {Sequencer} sequencer No other queue may use it until this one is empty.
 * @property {() => Publisher<Content> | null} publisher It is `null` while there is no connection.
 * @property {(content: Content) => unknown} isDeduplicated Whether the server is known to recognize a retry of the message.
 * @property {() => void} onEmpty
 * @property {() => void} [onRetry] Called before waiting to retry a failed message.
 * @property {(status: number, content: Content) => boolean} [needsToken] Whether a new token may fix a refusal.
 * @property {() => Promise<boolean>} [logIn] Gets and applies a new token.
 */

// The limit of a client's send queue, in characters or bytes.
const QUEUE_SIZE_MAX = 16 << 20;
// The messages in flight have at most this many characters, unless there is only one.
const IN_FLIGHT_SIZE_MAX = 60_000;
// A sequence may be 255 above its floor, and up to 64 are assigned at once. Replaced messages use up sequences while the floor stays.
const FLOOR_DISTANCE_MAX = 255 - 64;
// The server deduplicates retries for five minutes. After this time, an unconfirmed message is reported as an error.
export const RETRY_MS_MAX = 4 * 60_000;

const REPLACED = { cursor: null, clients: 0, isReplaced: true };

/** @param {number} size The size of a send queue with a new message. */
export function checkQueueSize(size) {
  if (size > QUEUE_SIZE_MAX) throw new RangeError(`The send queue would exceed its limit of ${QUEUE_SIZE_MAX} bytes.`);
}

/** The id has 22 characters of Base64url, with more than 128 random bits. @returns {Sequencer} */
export const newSequencer = () => ({
  id: toBase64(crypto.getRandomValues(new Uint8Array(18)))
    .slice(2)
    .replace(/\W/g, '_'),
  next: 0,
});

/** @param {Outgoing<unknown>} message */
export const isPublished = ({ result }) => result && !isFailure(result);

/** @param {Outgoing<unknown>} earlier @param {Outgoing<unknown>} later */
const isReplacedBy = (earlier, later) => earlier.slot === later.slot && !earlier.isUncertain;

let lastPipeline = 0;
let lastRank = 0;

/** @template Content */
export class SendQueue {
  /** The messages that are not in flight, oldest first. @type {Outgoing<Content>[]} */
  #queue = [];
  #owner;
  #isRunning = false;
  #failures = 0;
  #lastReceiptAt = -Infinity;
  /** Limits the messages per request while the queue searches for the one that the server refuses. */
  #batchMax = Infinity;
  #needsToken = false;
  #wake = () => {};

  /** @param {SendQueueOwner<Content>} owner */
  constructor(owner) {
    this.#owner = owner;
  }

  /** @param {Outgoing<Content>} message */
  add(message) {
    const index = message.slot ? this.#queue.findIndex((earlier) => isReplacedBy(earlier, message)) : -1;
    const [replaced] = index < 0 ? [] : this.#queue.splice(index, 1);
    replaced?.settle(REPLACED);
    // A replacement keeps its turn among the unsent slots. At the end of the queue, the last names would never fit into a quota.
    const rank = (message.rank = replaced?.rank ?? ++lastRank);
    /** @param {Outgoing<Content>} [other] */
    const isLater = (other) => other?.slot && other.sequence === undefined && /** @type {number} */ (other.rank) > rank;
    let place = this.#queue.length;
    while (isLater(this.#queue[place - 1])) place--;
    this.#queue.splice(place, 0, message);
    if (this.#isRunning) this.#wake();
    else this.#run();
  }

  async #run() {
    const { link, publisher, logIn, onRetry, onEmpty } = this.#owner;
    this.#isRunning = true;
    while (this.#queue.length) {
      if (this.#needsToken && publisher()) this.#needsToken = !(await logIn?.());
      if (link.hasEnded || this.#hasExpired(this.#queue[0])) {
        this.#queue.shift()?.settle({ message: link.hasEnded ? CLOSED : NO_RECEIPT, status: 0 });
        continue;
      }
      const current = publisher();
      if (current && !this.#needsToken) {
        if (!this.#requeue(await this.#send(current))) continue;
        onRetry?.();
      }
      await link.pause(this.#failures++);
    }
    this.#isRunning = false;
    onEmpty();
  }

  /** A message may wait while the queue advances, unless its retry could become a duplicate. @param {Outgoing<Content>} message */
  #hasExpired({ deadline, isUncertain }) {
    return Date.now() > Math.max(deadline, isUncertain ? -Infinity : this.#lastReceiptAt + RETRY_MS_MAX);
  }

  /**
   * Sends until the queue is empty or a message fails. Over HTTP it sends one request. Returns the messages from the first failure on.
   * @param {Publisher<Content>} publisher
   */
  async #send(publisher) {
    const pipeline = ++lastPipeline;
    /** @type {Outgoing<Content>[]} */
    const inFlight = [];
    for (let mayContinue = true; ; mayContinue = !publisher.isHttp) {
      this.#settlePublished(inFlight);
      if (
        mayContinue &&
        publisher === this.#owner.publisher() &&
        !inFlight.some(({ result }) => result && isFailure(result))
      ) {
        inFlight.push(...this.#publishNext(publisher, inFlight, pipeline));
      }
      if (inFlight.every(({ result }) => result)) return inFlight;
      await new Promise((resolve) => {
        this.#wake = () => resolve(null);
      });
    }
  }

  /** Removes the leading messages that have a receipt. @param {Outgoing<Content>[]} inFlight */
  #settlePublished(inFlight) {
    if (!inFlight.length || !isPublished(inFlight[0])) return;
    this.#failures = 0;
    this.#lastReceiptAt = Date.now();
    this.#batchMax *= 2;
    while (inFlight.length && isPublished(inFlight[0])) {
      const { settle, result = {} } = /** @type {Outgoing<Content>} */ (inFlight.shift());
      settle(result);
    }
  }

  /** Sends as many queued messages as may follow those in flight. @param {Publisher<Content>} publisher @param {Outgoing<Content>[]} inFlight @param {number} pipeline */
  #publishNext(publisher, inFlight, pipeline) {
    const room = Math.min(this.#batchMax, publisher.maxInFlight(this.#failures > 0)) - inFlight.length;
    // Messages that follow each other closely share a sync, so the window is refilled by halves.
    if (room < inFlight.length && this.#queue.length > room) return [];
    const all = [...inFlight, ...this.#queue.slice(0, Math.max(0, room))];
    let size = 0;
    const { sequencer } = this.#owner;
    const lacksSequences = sequencer.next - (all[0]?.sequence ?? Infinity) > FLOOR_DISTANCE_MAX;
    const end = all.findIndex(
      (message, index) =>
        ((size += message.size) > IN_FLIGHT_SIZE_MAX && index) ||
        (lacksSequences && message.sequence === undefined) ||
        (message.slot && all.findIndex(({ slot }) => slot === message.slot) < index),
    );
    const candidates = all.slice(inFlight.length, end < 0 ? all.length : end);
    const now = Date.now();
    /** @type {Stamp<Content>} */
    const stamp = (message) => {
      message.sequence ??= sequencer.next++;
      const key = (message.key ??= `~${sequencer.id}.${message.sequence}.${all[0].sequence}`);
      return { key, resent: message.isUncertain ? now - /** @type {number} */ (message.sentAt) : undefined };
    };
    const results = candidates.length ? publisher.publish(candidates, stamp, pipeline) : [];
    return this.#queue.splice(0, results.length).map((message, index) => {
      if (!message.isUncertain) message.sentAt = now;
      message.result = undefined;
      message.mayReturn ||= publisher.isHttp;
      results[index].then((result) => {
        message.result = result;
        this.#wake();
      });
      return message;
    });
  }

  /** Settles messages or queues them again. Returns whether to wait before the next attempt. @param {Outgoing<Content>[]} messages */
  #requeue(messages) {
    const lastPublished = messages.map((message) => Boolean(isPublished(message))).lastIndexOf(true);
    let mustWait = false;
    const retried = messages.filter((message, index) => {
      const { content, settle, quota } = message;
      let { result = {} } = message;
      if (!isFailure(result)) return settle(result);
      // Skipped tasks of a full group share its refusal. Otherwise each would need a round trip, while other groups wait.
      if (quota && result.code === 'pipeline-failed') {
        result =
          messages.find((other) => other.quota === quota && other.result?.code === 'group-full')?.result ?? result;
      }
      // One invalid or large message makes the server refuse a whole request. Halving the batch finds it.
      if (result.mustSplit) return (this.#batchMax = Math.ceil(messages.length / 2));
      const { status = 0, code } = result;
      const isUnknown = isOutcomeUnknown(status);
      const isSkipped = code === 'pipeline-failed';
      const needsToken = Boolean(this.#owner.needsToken?.(status, content));
      const isSafe = isUnknown ? this.#owner.isDeduplicated(content) : needsToken || isSkipped || !isRefusal(status);
      // A 503 without a code may come from a proxy that has forwarded the request. No later refusal, such as `outcome-unknown`, removes the doubt.
      message.isUncertain ||= isUnknown || (status === 503 && !code);
      // Retrying a task of a full group would hold up the tasks of all other groups.
      if (!isSafe || index < lastPublished || code === 'group-full') {
        return settle({ ...result, status: isSafe && message.isUncertain ? 0 : status });
      }
      if (isUnknown) {
        message.mayReturn = true;
        message.deadline = Math.min(message.deadline, /** @type {number} */ (message.sentAt) + RETRY_MS_MAX);
      }
      this.#needsToken ||= needsToken;
      mustWait ||= !isSkipped;
      return true;
    });
    const current = retried.filter((message) => {
      const later = message.slot && this.#queue.find((other) => isReplacedBy(message, other));
      if (!later) return true;
      later.rank = message.rank;
      return message.settle(REPLACED);
    });
    this.#queue.unshift(...current);
    return mustWait;
  }
}
