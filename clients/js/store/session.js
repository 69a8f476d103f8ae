// The connection and the subscriptions of one user. Creating a session opens nothing.
import { messageOf } from '../src/errors.js';
import { connect } from '../src/index.js';
import { toPayload } from '../src/payload.js';
import { CLOSED_BY_CLIENT, CONNECTING_HEALTH, healthAfter, statusError } from './health.js';
import { SharedSubscription } from './shared-subscription.js';

/** @import { Connection as Internals } from '../src/connect/connection.js' */
/** @import { Fields } from '../src/internal.js' */
/** @import { ConnectOptions, Connection, PublishOptions } from '../wrs.js' */
/** @import { CloseReason } from './internal.js' */

/**
 * @typedef {object} SessionOwner
 * @property {import('./types.js').ClientOptions['url']} url
 * @property {() => ConnectOptions['token']} token
 * @property {() => void} invalidate Notifies the client's listeners before the next frame.
 * @property {() => void} update Notifies them now.
 * @property {() => void} onUserChanged
 */

// The reasons with which a connection closes when its user has left.
const USER_CHANGED = ['other-user', 'logged-out'];
const CLOSED = 'The client is closed, or its provider is unmounted.';

export class Session {
  /** @type {Connection & Internals | null} */
  #relay = null;
  #health = CONNECTING_HEALTH;
  /** @type {CloseReason | null} */
  #closeReason = null;
  /** @type {Map<string, SharedSubscription>} */
  #subscriptions = new Map();
  #owner;

  /** @param {SessionOwner} owner */
  constructor(owner) {
    this.#owner = owner;
  }

  /** Why the connection has ended, or `null`. */
  get closeReason() {
    return this.#closeReason;
  }

  snapshot() {
    return { relay: this.#relay, user: this.#relay?.user ?? null, ...this.#health };
  }

  /** @param {string} channel */
  subscriptionOf(channel) {
    /** @type {SharedSubscription} */
    const shared =
      this.#subscriptions.get(channel) ??
      new SharedSubscription(this, channel, () => {
        if (this.#subscriptions.get(channel) === shared) this.#subscriptions.delete(channel);
      });
    this.#subscriptions.set(channel, shared);
    return shared;
  }

  /** Returns the connection, which the first call opens, or `null` if it has ended. */
  connect() {
    if (!this.#relay && !this.#closeReason) this.#open();
    return this.#closeReason ? null : this.#relay;
  }

  /** Replaces a connection that has ended. The views continue from their cursors. */
  reconnect() {
    if (!this.#closeReason) return;
    this.#open();
    this.#retryRefused();
  }

  /** Reconnects if the connection has ended, and subscribes again to the channels that were refused. */
  retry() {
    this.reconnect();
    this.#retryRefused();
  }

  /** Applies the current token. */
  async refresh() {
    if (this.#closeReason) return this.reconnect();
    const relay = this.#relay;
    try {
      await relay?.refresh();
    } catch (error) {
      const { message, status } = /** @type {import('../wrs.js').RequestError} */ (error);
      if (relay === this.#relay && !this.#closeReason) {
        this.#setHealth({ ...this.#health, error: statusError(message, status) });
      }
      throw error;
    }
    if (this.#health.status === 'open') this.#setHealth({ status: 'open', error: null });
    this.#retryRefused();
  }

  close() {
    if (this.#closeReason) return;
    if (this.#relay) return this.#relay.close();
    this.#closeReason = { code: CLOSED_BY_CLIENT, reason: '' };
    this.#setHealth({ status: 'closed', error: null });
  }

  /** @param {string | null | undefined} channel @param {unknown} data @param {PublishOptions} [options] */
  async publish(channel, data, options) {
    if (!channel) throw new TypeError('Cannot publish without a channel.');
    const payload = toPayload(data);
    // A component's effect can publish just before its provider's effect reconnects.
    await null;
    const relay = this.connect();
    if (!relay) throw Object.assign(new Error(this.#health.error?.message ?? CLOSED), { status: 0 });
    return relay.publish(channel, payload, options);
  }

  #retryRefused() {
    for (const shared of this.#subscriptions.values()) shared.retry();
  }

  #open() {
    this.#closeReason = null;
    this.#health = CONNECTING_HEALTH;
    try {
      const relay = /** @type {Connection & Internals} */ (connect(this.#owner.url, { token: this.#tokenSource() }));
      // The new connection continues the views of the old one, so it must close for any other user.
      if (this.#relay) relay.inheritUser(this.#relay);
      this.#relay = relay;
      relay.addEventListener('user', this.#owner.invalidate);
      for (const type of ['open', 'error', 'close']) {
        relay.addEventListener(type, (event) => this.#onEvent(event, relay));
      }
    } catch (error) {
      // The URL is invalid.
      this.#closeReason = { code: 0, reason: messageOf(error) };
      this.#health = { status: 'closed', error: statusError(messageOf(error), 0) };
    }
    this.#owner.update();
  }

  /** @returns {ConnectOptions['token']} */
  #tokenSource() {
    const { token } = this.#owner;
    if (!token()) return null;
    // A connection closes when a string is refused, whereas it calls a function again. This behaves like a string, but can change.
    if (typeof token() !== 'function') return /** @type {string} */ (/** @type {unknown} */ ({ toString: token }));
    /** @type {import('../wrs.js').Token} */
    let previous;
    return async () => {
      const source = token();
      const next = await (typeof source === 'function' ? source() : source);
      // The timer lets the connection send the token before the subscriptions that need it.
      if (previous !== undefined && (next ?? null) !== previous) setTimeout(() => this.#retryRefused());
      previous = next ?? null;
      return next;
    };
  }

  /** @param {Fields} event @param {Connection} relay */
  #onEvent(event, relay) {
    if (event.type === 'close') this.#closeReason = { code: event.code, reason: event.reason };
    this.#setHealth(healthAfter(event, relay));
    // A subscription has no event for a lost connection.
    if (this.#health.status === 'connecting') {
      for (const shared of this.#subscriptions.values()) shared.onConnectionLost();
    }
    if (event.type === 'close') for (const shared of this.#subscriptions.values()) shared.endBackoff();
    if (event.type === 'close' && USER_CHANGED.includes(event.reason)) this.#owner.onUserChanged();
  }

  /** @param {import('./types.js').Health} health */
  #setHealth(health) {
    this.#health = health;
    this.#owner.invalidate();
  }
}
