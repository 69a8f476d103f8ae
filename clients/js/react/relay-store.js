// The connection of one `RelayProvider`, and the channels that its hooks use. Creating a store opens nothing, so it is safe in a render.
import { messageOf } from '../src/errors.js';
import { connect } from '../src/index.js';
import { toPayload } from '../src/payload.js';
import { ChannelStore } from './channel-store.js';
import { beforeNextFrame } from './frame.js';
import { CONNECTING_HEALTH, healthAfter, hookError } from './status.js';

/** @import { ConnectOptions, Connection, PublishOptions } from '../wrs.js' */
/** @import { Consumer } from './channel-store.js' */
/** @import { RelayState } from './types.js' */

/** @type {RelayState} */
export const IDLE_RELAY = { relay: null, ...CONNECTING_HEALTH };

export class RelayStore {
  #urls;
  #token;
  #isMounted = false;
  /** @type {Connection | null} */
  #relay = null;
  #health = CONNECTING_HEALTH;
  #snapshot = IDLE_RELAY;
  /** @type {Set<() => void>} */
  #watchers = new Set();
  /** @type {Map<string, ChannelStore>} */
  #channels = new Map();
  #onStarted = () => {};
  #started = new Promise((resolve) => { this.#onStarted = () => resolve(null); });

  /** @param {string[]} urls @param {ConnectOptions['token']} token */
  constructor(urls, token) {
    this.#urls = urls;
    this.#token = token;
  }

  get snapshot() {
    return this.#snapshot;
  }

  /** Connects. Returns a function that disconnects. */
  start() {
    this.#isMounted = true;
    if (!this.#relay) this.#connect();
    this.#onStarted();
    return () => {
      this.#isMounted = false;
      // Strict mode and hot reloads run an effect again at once. The connection and its queued messages survive that.
      Promise.resolve().then(() => {
        if (this.#isMounted) return;
        this.#relay?.close();
        this.#relay = null;
      });
    };
  }

  /** Calls `onChange` when `snapshot` has changed, until the returned function is called. @param {() => void} onChange */
  watch(onChange) {
    this.#watchers.add(onChange);
    return () => void this.#watchers.delete(onChange);
  }

  /** Adds a hook to a channel. Returns a function that removes it. @param {string} channel @param {Consumer} consumer */
  attach(channel, consumer) {
    return this.#storeOf(channel).attach(consumer);
  }

  /** @param {string} channel @param {Consumer['kind']} kind */
  snapshotOf(channel, kind) {
    return this.#channels.get(channel)?.snapshotOf(kind);
  }

  /** @param {string} channel @param {unknown} state */
  setState(channel, state) {
    this.#storeOf(channel).setState(state);
  }

  /** @param {string | null | undefined} channel @param {unknown} data @param {PublishOptions} [options] */
  async publish(channel, data, options) {
    if (!channel) throw new TypeError('Cannot publish without a channel.');
    const payload = toPayload(data);
    // The effects of a component run before those of its provider.
    await this.#started;
    if (!this.#relay) throw Object.assign(new Error(this.#health.error?.message ?? 'The provider is unmounted.'), { status: 0 });
    return this.#relay.publish(channel, payload, options);
  }

  #connect() {
    try {
      const relay = this.#relay = connect(this.#urls, { token: this.#token });
      this.#health = CONNECTING_HEALTH;
      for (const type of ['open', 'error', 'close']) relay.addEventListener(type, (event) => this.#onEvent(event, relay));
    } catch (error) {
      // The URL is invalid.
      this.#health = { status: 'closed', error: hookError(messageOf(error), 0) };
    }
    for (const store of this.#channels.values()) store.scheduleSync();
    this.#publishSnapshot();
  }

  /** @param {Event} event @param {Connection} relay */
  #onEvent(event, relay) {
    this.#health = healthAfter(event, relay);
    // A subscription has no event for a lost connection.
    if (this.#health.status === 'connecting') for (const store of this.#channels.values()) store.onConnectionLost();
    beforeNextFrame(this.#publishSnapshot);
  }

  #publishSnapshot = () => {
    this.#snapshot = { relay: this.#relay, ...this.#health };
    for (const onChange of this.#watchers) onChange();
  };

  /** @param {string} channel */
  #storeOf(channel) {
    const store = this.#channels.get(channel) ?? new ChannelStore(channel, () => ({ relay: this.#relay, ...this.#health }), () => this.#channels.delete(channel));
    this.#channels.set(channel, store);
    return store;
  }
}
