// The publishing half of a `Connection`. It encodes messages, and keeps one `Outbox` per channel.
import { cleanToken } from '../endpoint.js';
import { errorOf, isFailure } from '../errors.js';
import { Outbox, RETRY_MS_MAX, checkQueueSize, newIdempotencyKey } from '../outbox.js';
import { encode, sizeOf, toPayload } from '../payload.js';

/** @import { Fields } from '../internal.js' */

export class Producer {
  /** By channel, while it has messages to publish. @type {Map<string, Outbox<Fields>>} */
  #outboxes = new Map();
  /** Settles once the last message is encoded. Reading a `Blob` takes time, and later messages must not overtake it. */
  #encoding = Promise.resolve({});
  #unsentCount = 0;
  #unsentSize = 0;
  #session;
  #auth;
  #subscriptions;

  /**
   * @param {import('./session.js').Session} session @param {import('./authenticator.js').Authenticator} auth
   * @param {import('./subscription-table.js').SubscriptionTable} subscriptions
   */
  constructor(session, auth, subscriptions) {
    this.#session = session;
    this.#auth = auth;
    this.#subscriptions = subscriptions;
  }

  get isIdle() {
    return !this.#unsentCount;
  }

  /** @param {string} channel @param {unknown} data @param {import('../../wrs.d.ts').PublishOptions} [options] */
  async publish(channel, data, { name, key, token, delay, group } = {}) {
    const payload = toPayload(data);
    const [size, deadline] = [sizeOf(payload), Date.now() + RETRY_MS_MAX];
    checkQueueSize(this.#unsentSize + size);
    this.#unsentSize += size;
    this.#unsentCount++;
    try {
      const encodeNext = () => encode(payload);
      const encoded = await (this.#encoding = this.#encoding.then(encodeNext, encodeNext));
      const operation = { channel, ...encoded, name, key: key ?? newIdempotencyKey(), token: cleanToken(token) ?? undefined, delay, group };
      const result = await this.#enqueue(channel, { content: { operation, hasOwnKey: Boolean(key) }, size, deadline });
      if (isFailure(result)) throw errorOf(result);
      return { cursor: result.cursor, clients: result.clients, ...(result.group && { group: result.group }) };
    } finally {
      this.#unsentSize -= size;
      this.#unsentCount--;
    }
  }

  /** @param {string} channel @param {{ content: Fields, size: number, deadline: number }} fields @returns {Promise<Fields>} */
  #enqueue(channel, fields) {
    return new Promise((resolve) => {
      const subscription = this.#subscriptions.get(channel);
      /** @type {import('../internal.js').Outgoing<Fields>} */
      const message = {
        ...fields,
        settle(result) {
          onSettled?.(isFailure(result) ? undefined : result);
          resolve(result);
        },
      };
      const onSettled = subscription?.echo === false ? subscription.skip(message) : null;
      this.#outboxOf(channel).add(message);
    });
  }

  /** @param {string} channel */
  #outboxOf(channel) {
    const outbox = this.#outboxes.get(channel) ?? new Outbox({
      link: this.#session.link,
      publisher: this.#session.transport,
      // The application's own key promises a history.
      isDeduplicated: ({ hasOwnKey }) => hasOwnKey || this.#subscriptions.get(channel)?.cursor,
      needsToken: (status, { operation }) => this.#auth.needsToken(status, operation),
      logIn: () => this.#auth.logIn(),
      onEmpty: () => this.#outboxes.delete(channel),
    });
    this.#outboxes.set(channel, outbox);
    return outbox;
  }
}
