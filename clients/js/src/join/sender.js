// The sending half of a `Channel`. It uses the WebSocket if no receipt is needed, and otherwise one HTTP request at a time.
import { CLOSED, isFailure, isRefusal } from '../errors.js';
import { CLOSING, fire } from '../events.js';
import { SendQueue, checkQueueSize, newSequencer } from '../send-queue.js';
import { sizeOf } from '../payload.js';
import { Batch } from './batch.js';

/** @import { Endpoint, Failure, Fields, Outgoing, Publisher, Stamp } from '../internal.js' */
/** @typedef {Outgoing<string | Blob>} Message */

/**
 * @typedef {object} SenderOwner
 * @property {import('../events.js').Emitter} target
 * @property {import('../link.js').Link<any>} link
 * @property {import('../inbox.js').Inbox} inbox
 * @property {import('../echo-filter.js').EchoFilter<string | Blob> | null} echoes It is `null` unless own messages are skipped.
 * @property {() => boolean} hasHistory
 * @property {boolean} confirm
 */

const BATCH_MESSAGES_MAX = 1_000;

export class Sender {
  #owner;
  #queue;
  #unsentCount = 0;
  #unsentSize = 0;
  /** The request that is in flight or awaits a retry, and its first and last message. @type {{ batch: Batch, first: Message, last: Message } | null} */
  #pending = null;

  /** @param {SenderOwner} owner */
  constructor(owner) {
    const { target, link, hasHistory } = (this.#owner = owner);
    /** @type {Publisher<string | Blob>} */
    const publisher = {
      isHttp: true,
      maxInFlight: () => BATCH_MESSAGES_MAX,
      publish: (messages, stamp) => this.#publish(messages, stamp),
    };
    const endIfClosing = () => {
      if (target.readyState === CLOSING) link.end();
    };
    this.#queue = new SendQueue({
      sequencer: newSequencer(),
      link,
      publisher: () => link.active && publisher,
      isDeduplicated: hasHistory,
      onRetry: endIfClosing,
      onEmpty: endIfClosing,
    });
  }

  get isIdle() {
    return !this.#unsentCount;
  }

  get bufferedAmount() {
    return this.#unsentSize + (this.#owner.link.active?.socket?.bufferedAmount ?? 0);
  }

  /** @param {string | Blob} content */
  send(content) {
    const size = sizeOf(content);
    const socket = this.#socket();
    checkQueueSize(this.bufferedAmount + size);
    if (socket && this.isIdle) return socket.send(content);
    this.#unsentCount++;
    this.#unsentSize += size;
    /** @type {Message} */
    const message = { content, size, deadline: Infinity, settle: (result) => this.#settle(message, result) };
    this.#queue.add(message);
  }

  /** The WebSocket, if messages may be sent on it. */
  #socket() {
    const { link, hasHistory, confirm } = this.#owner;
    return this.#pending || (confirm && hasHistory()) ? undefined : link.active?.socket;
  }

  /** @param {Message[]} messages @param {Stamp<string | Blob>} stamp @returns {Promise<Fields>[]} */
  #publish(messages, stamp) {
    const socket = this.#socket();
    if (socket) {
      for (const { content } of messages) socket.send(content);
      return messages.map(async () => ({}));
    }
    if (!this.#pending) {
      const batch = new Batch(messages.map(({ content }) => content));
      this.#pending = { batch, first: messages[0], last: messages[batch.messages.length - 1] };
      // If the first message waits for the receipt, the others wait behind it.
      this.#owner.echoes?.expect(messages[0]);
    }
    const result = this.#post(this.#pending.batch, stamp(messages[0]));
    return this.#pending.batch.messages.map(() => result);
  }

  /** @param {Batch} batch @param {ReturnType<Stamp<unknown>>} stamp @returns {Promise<Fields>} */
  async #post(batch, stamp) {
    const { link, inbox, echoes } = this.#owner;
    try {
      const { cursor } = await batch.post(/** @type {Endpoint} */ (link.active?.endpoint), stamp);
      if (inbox.position) echoes?.confirm(cursor, batch.messages.length);
      link.resetBackoff();
      return {};
    } catch (error) {
      const { status = 0, code, message, isFinal } = /** @type {Failure} */ (error);
      if (isFinal && (status === 401 || status === 404)) {
        link.end({ code: 4000 + status, reason: message });
        return { message: CLOSED, status };
      }
      // The halves would have other keys, so a batch that may be stored fails as a whole.
      const mustSplit = isRefusal(status) && batch.messages.length > 1 && stamp.resent === undefined;
      if (mustSplit) this.#finishBatch();
      return { message: message || String(error), status, code, mustSplit };
    }
  }

  /** @param {Message} message @param {Fields} result */
  #settle(message, result) {
    // The `close` event has reported these messages with `wasClean`, and `bufferedAmount` keeps their size.
    if (result.message === CLOSED) return;
    this.#unsentCount--;
    this.#unsentSize -= message.size;
    if (message !== this.#pending?.last) return;
    const data = this.#pending.batch.messages;
    this.#finishBatch();
    if (isFailure(result)) {
      fire(this.#owner.target, 'error', {
        message: result.message,
        code: result.status,
        data,
        isUncertain: !!message.isUncertain,
      });
    }
  }

  #finishBatch() {
    this.#owner.echoes?.forget(this.#pending?.first);
    this.#pending = null;
    this.#owner.inbox.deliver();
  }
}
