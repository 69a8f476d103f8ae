// The publishing half of a `Connection`. It encodes messages, and keeps one `SendQueue` per channel.
import { cleanToken } from '../endpoint.js';
import { errorOf, isFailure } from '../errors.js';
import { SendQueue, RETRY_MS_MAX, checkQueueSize, newSequencer } from '../send-queue.js';
import { encode, sizeOf, toPayload } from '../payload.js';
import { checkSegment } from '../segments.js';

/** @import { Fields } from '../internal.js' */

export class Producer {
  /** By channel, while it has messages to publish. @type {Map<string, SendQueue<Fields>>} */
  #queues = new Map();
  /** Those that no send queue is using. The last one is reused first, so that the server needs few records. @type {import('../internal.js').Sequencer[]} */
  #sequencers = [];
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
  async publish(channel, data, { name, key, token, delay, at, group, replace, priority, latest } = {}) {
    checkSegment(channel);
    // A number would be ambiguous: the backend's `Relay` takes seconds, and timers take milliseconds.
    if (typeof delay === 'number' && delay !== 0) {
      throw new TypeError(`delay needs a unit, as in '${delay}s' or '${delay}ms'.`);
    }
    // This throws for an invalid `Date`, which JSON would turn into `null`.
    at = /** @type {Date | undefined} */ (at)?.toISOString?.() ?? at ?? undefined;
    const payload = toPayload(data);
    const size = sizeOf(payload);
    const deadline = Date.now() + RETRY_MS_MAX;
    checkQueueSize(this.#unsentSize + size);
    this.#unsentSize += size;
    this.#unsentCount++;
    try {
      const encodeNext = () => encode(payload);
      const encoded = await (this.#encoding = this.#encoding.then(encodeNext, encodeNext));
      const content = {
        channel,
        ...encoded,
        name,
        key,
        token: cleanToken(token) ?? undefined,
        delay,
        at,
        group,
        replace: replace || undefined,
        priority,
      };
      const quota = replace ? undefined : `${group} ${token}`;
      const slot = latest ? `name ${name ?? ''}` : undefined;
      const result = await this.#enqueue(channel, { content, size, deadline, key, quota, slot });
      return {
        cursor: result.cursor,
        clients: result.clients,
        ...(result.group && { group: result.group }),
        ...(result.repeated && { isRepeat: true }),
        ...(result.isReplaced && { isReplaced: true }),
      };
    } finally {
      this.#unsentSize -= size;
      this.#unsentCount--;
    }
  }

  /** @param {string} channel @param {{ content: Fields, key?: string, quota?: string, slot?: string, size: number, deadline: number }} fields @returns {Promise<Fields>} */
  #enqueue(channel, fields) {
    return new Promise((resolve, reject) => {
      const subscription = this.#subscriptions.get(channel);
      /** @type {import('../internal.js').Outgoing<Fields>} */
      const message = {
        ...fields,
        settle(result) {
          onSettled?.(isFailure(result) || result.isReplaced ? undefined : result);
          if (isFailure(result)) reject(errorOf(result, message.isUncertain));
          else resolve(result);
        },
      };
      const onSettled = subscription?.echo === false ? subscription.skip(message) : null;
      (this.#queues.get(channel) ?? this.#addQueue(channel)).add(message);
    });
  }

  /** @param {string} channel */
  #addQueue(channel) {
    const sequencer = this.#sequencers.pop() ?? newSequencer();
    /** @type {SendQueue<Fields>} */
    const queue = new SendQueue({
      sequencer,
      link: this.#session.link,
      publisher: this.#session.transport,
      // The application's own key promises a history.
      isDeduplicated: ({ key }) => key || this.#subscriptions.get(channel)?.cursor,
      needsToken: (status, operation) => this.#auth.needsToken(status, operation),
      logIn: () => this.#auth.logIn(),
      onEmpty: () => {
        this.#queues.delete(channel);
        this.#sequencers.push(sequencer);
      },
    });
    this.#queues.set(channel, queue);
    return queue;
  }
}
