// Keeps the subscriptions on the transport equal to the application's, and routes events to them. The server keeps no session, so each
// new transport subscribes again at the last cursors.
import { isFailure, isRefusal } from '../errors.js';
import { CLOSING, CONNECTING, OPEN, fire, fireErrorLater } from '../events.js';
import { STREAM_CHANNELS_MAX } from './transports.js';

/** @import { Fields } from '../internal.js' */
/** @import { Subscription } from './subscription.js' */
/** @import { Multiplexer } from './transports.js' */

export class SubscriptionTable {
  /** By the name or id that the application has used. @type {Map<string, Subscription>} */
  #subscriptions = new Map();
  /** Those that are open on the transport, by the server's name for their channel. @type {Map<string, Subscription>} */
  #routes = new Map();
  /** Consecutive refusals, for the backoff. @type {WeakMap<Subscription, number>} */
  #failures = new WeakMap();
  #session;
  #auth;

  /** @param {import('./session.js').Session} session @param {import('./authenticator.js').Authenticator} auth */
  constructor(session, auth) {
    this.#session = session;
    this.#auth = auth;
  }

  /** @param {string} channel */
  get(channel) {
    return this.#subscriptions.get(channel);
  }

  all() {
    return [...this.#subscriptions.values()];
  }

  /** @param {Subscription} subscription */
  add(subscription) {
    this.#subscriptions.set(subscription.channel, subscription);
    this.#synchronize([subscription]);
  }

  /** @param {Subscription} subscription */
  remove(subscription) {
    this.#subscriptions.delete(subscription.channel);
    this.#synchronize([subscription]);
  }

  /** Subscribes on a new transport. @param {Multiplexer} transport @param {() => void} onReady Runs before any subscription opens. */
  onOpen(transport, onReady) {
    const requested = [...transport.requested];
    this.#routes.clear();
    this.#synchronize(this.all());
    onReady();
    transport.channels?.forEach((result, index) => this.#onResult(transport, requested[index], result));
    if (transport.requested.size < requested.length) this.#replaceEndedStream(transport);
  }

  /** Passes an event to the subscription of its channel. @param {string} name @param {Fields} fields */
  route(name, fields) {
    const subscription = this.#routes.get(fields.match ?? fields.channel);
    if (subscription?.readyState !== OPEN) return;
    if (name !== 'unsubscribed') return subscription.handle(name, fields);
    const isFinal = fields.code >= 4400;
    this.#onDropped(subscription, fields.code, isFinal, fields.reason);
    if (isFinal) this.#replaceEndedStream(this.#session.transport());
  }

  /**
   * The server ends an event stream with the close code of its last channel, which must not end the connection. The next stream keeps the
   * token, because the store retries refused channels for each new one.
   * @param {Multiplexer | null} transport
   */
  #replaceEndedStream(transport) {
    if (!transport?.isHttp || transport !== this.#session.transport()) return;
    if (![...transport.requested].some(({ readyState }) => readyState === OPEN)) this.#session.reopen(true);
  }

  /** @param {Subscription[]} changed An event stream is compared with all subscriptions instead, because it is replaced as a whole. */
  #synchronize(changed) {
    const transport = this.#session.transport();
    if (!transport) return;
    const { requested, isHttp, send } = transport;
    if (!isHttp) {
      for (const subscription of changed) {
        const { channel, token, echo } = subscription;
        if (subscription.readyState >= CLOSING) {
          if (requested.delete(subscription)) send({ op: 'unsubscribe', channel }, () => {});
        } else if (!requested.has(subscription)) {
          requested.add(subscription);
          send({ op: 'subscribe', channel, since: subscription.since(), token, echo }, (result) =>
            this.#onResult(transport, subscription, result),
          );
        }
      }
      return;
    }
    const wanted = this.all();
    if (
      [...requested].some(({ readyState }) => readyState >= CLOSING) ||
      wanted.slice(0, STREAM_CHANNELS_MAX).some((subscription) => !requested.has(subscription))
    ) {
      // A user's stream announces the expiry of its token, so that token is still valid.
      this.#session.reopen(Boolean(transport.user));
    } else {
      for (const subscription of wanted.slice(STREAM_CHANNELS_MAX)) {
        subscription.readyState = CONNECTING;
        fireErrorLater(subscription, {
          message: `An event stream has at most ${STREAM_CHANNELS_MAX} channels.`,
          code: 429,
        });
      }
    }
  }

  /** Handles the result of a `subscribe` operation. @param {Multiplexer} transport @param {Subscription} subscription @param {Fields} result */
  #onResult(transport, subscription, result) {
    const { channel, status, code, message = code } = result;
    // Status 0 means that the transport has ended, and the next one subscribes again.
    if (transport !== this.#session.transport() || subscription.readyState >= CLOSING || status === 0) return;
    if (isFailure(result)) {
      const isFinal = isRefusal(status) && !this.#auth.needsToken(status, subscription);
      return this.#onDropped(subscription, isFinal ? 4000 + status : status, isFinal, message);
    }
    this.#routes.set(channel, subscription);
    this.#failures.delete(subscription);
    subscription.handle('open', result);
    // Unlike `subscribe`, the `state` operation reports a refusal.
    subscription.resendState();
  }

  /**
   * The server has refused or ended a subscription. Closes it, or subscribes again after a delay.
   * @param {Subscription} subscription @param {number} code @param {boolean} isFinal
   */
  async #onDropped(subscription, code, isFinal, message = 'The server has ended the subscription.') {
    const transport = /** @type {Multiplexer} */ (this.#session.transport());
    const isCurrent = () => transport === this.#session.transport();
    if (isFinal) {
      transport.requested.delete(subscription);
      return subscription.close(code, message);
    }
    const failures = this.#failures.get(subscription) ?? 0;
    this.#failures.set(subscription, failures + 1);
    subscription.readyState = CONNECTING;
    fire(subscription, 'error', { message, code });
    await this.#session.link.pause(failures);
    // An anonymous event stream is reopened, and gets a new token anyway.
    if (code === 401 && isCurrent() && (!transport.isHttp || transport.user) && subscription.readyState < CLOSING) {
      await this.#auth.logIn();
    }
    if (isCurrent() && transport.requested.delete(subscription)) this.#synchronize([subscription]);
  }
}
