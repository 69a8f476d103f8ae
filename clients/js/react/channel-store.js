// The one subscription that all hooks on a channel share. Each kind of hook has its own view, so it renders only for its own events.
import { messageOf } from '../src/errors.js';
import { ENDED } from '../src/events.js';
import { beforeNextFrame } from './frame.js';
import { CONNECTING_HEALTH, healthAfter, hookError } from './status.js';
import { VIEWS } from './views.js';

/** @import { Connection, Subscription } from '../wrs.js' */
/** @import { Fields } from '../src/internal.js' */
/** @import { Message, RelayState } from './types.js' */
/** @import { View } from './views.js' */

/**
 * @typedef {object} Consumer A mounted hook.
 * @property {keyof typeof VIEWS} kind
 * @property {string | number | null | undefined} since
 * @property {number} keep
 * @property {(message: Message<any>) => void} onMessage
 * @property {() => void} onChange
 */

const EVENTS = ['open', 'error', 'close', 'message', 'gap', 'presence', 'state'];

export class ChannelStore {
  /** In the order of mounting. @type {Set<Consumer>} */
  #consumers = new Set();
  /** @type {Map<Consumer['kind'], { view: View, snapshot?: any, isStale: boolean }>} */
  #views = new Map();
  /** @type {Subscription | null} */
  #subscription = null;
  /** The connection on which the store has last subscribed. @type {Connection | null} */
  #subscribedOn = null;
  /** Whether a new view needs messages that the subscription has passed. */
  #needsReplay = false;
  #isSyncScheduled = false;
  #health = CONNECTING_HEALTH;
  /** The presence state of this connection. @type {unknown} */
  #state;
  #channel;
  #relay;
  #onUnused;

  /** @param {string} channel @param {() => RelayState} relay @param {() => void} onUnused */
  constructor(channel, relay, onUnused) {
    this.#channel = channel;
    this.#relay = relay;
    this.#onUnused = onUnused;
  }

  /** @param {Consumer['kind']} kind */
  snapshotOf(kind) {
    return this.#views.get(kind)?.snapshot;
  }

  /** @param {Consumer} consumer */
  attach(consumer) {
    this.#consumers.add(consumer);
    this.scheduleSync();
    return () => {
      this.#consumers.delete(consumer);
      this.scheduleSync();
    };
  }

  /** @param {unknown} state */
  setState(state) {
    this.#state = state;
    this.#sendState();
    if (!this.#consumers.size) this.scheduleSync();
  }

  onConnectionLost() {
    if (this.#health.status === 'open') this.#setHealth(CONNECTING_HEALTH);
  }

  /** Adjusts the subscription after all effects of a commit have run, so that hooks which mount together or remount subscribe once. */
  scheduleSync() {
    if (this.#isSyncScheduled) return;
    this.#isSyncScheduled = true;
    Promise.resolve().then(() => {
      this.#isSyncScheduled = false;
      this.#sync();
    });
  }

  #sync() {
    this.#removeUnusedViews();
    if (!this.#consumers.size) {
      this.#unsubscribe();
      return this.#onUnused();
    }
    for (const { kind, since } of this.#consumers) {
      if (this.#views.has(kind)) continue;
      const view = this.#addView(kind, since);
      this.#needsReplay ||= view.since !== 'now';
    }
    const { relay, status, error } = this.#relay();
    if (relay && (relay !== this.#subscribedOn || this.#needsReplay)) this.#subscribe(relay);
    // The provider could not connect at all.
    if (!relay && status === 'closed' && error) this.#fail(error.message, error.code);
  }

  /** @param {Consumer['kind']} kind */
  #consumersOf(kind) {
    return [...this.#consumers].filter((consumer) => consumer.kind === kind);
  }

  #removeUnusedViews() {
    for (const [kind, { view }] of this.#views) {
      if (this.#consumersOf(kind).length) continue;
      view.stop?.();
      this.#views.delete(kind);
      if (kind === 'presence' && this.#state !== undefined && this.#consumers.size) this.setState(null);
    }
  }

  /** @param {Consumer['kind']} kind @param {Consumer['since']} since */
  #addView(kind, since) {
    const view = VIEWS[kind].create({ since, consumers: () => this.#consumersOf(kind), onChange: () => this.#invalidate(kind) });
    this.#views.set(kind, { view, isStale: false });
    if (this.#subscription) view.onJoin?.(this.#subscription);
    if (this.#health !== CONNECTING_HEALTH || this.#subscription) this.#invalidate(kind);
    return view;
  }

  /** @param {Connection} relay */
  #subscribe(relay) {
    const cursor = this.#subscription?.cursor ?? null;
    this.#unsubscribe();
    [this.#subscribedOn, this.#needsReplay] = [relay, false];
    this.#setHealth(CONNECTING_HEALTH);
    for (const { view } of this.#views.values()) view.onRestart?.(cursor);
    const { since = 'now' } = (this.#views.get('stream') ?? this.#views.get('messages'))?.view ?? {};
    try {
      const subscription = this.#subscription = relay.subscribe(this.#channel, { since });
      for (const type of EVENTS) subscription.addEventListener(type, (event) => subscription === this.#subscription && this.#onEvent(event, subscription));
      this.#sendState();
    } catch (error) {
      // The name is invalid, the connection is closed, or the application has subscribed by itself.
      this.#fail(messageOf(error), 4400);
    }
  }

  /** Reports that there cannot be a subscription. @param {string} reason @param {number} code */
  #fail(reason, code) {
    this.#onEvent({ type: 'close', code, reason }, /** @type {Subscription} */ ({ readyState: ENDED }));
  }

  #unsubscribe() {
    const subscription = this.#subscription;
    this.#subscription = null;
    subscription?.close();
  }

  #sendState() {
    try {
      if (this.#state !== undefined) this.#subscription?.setState(this.#state);
    } catch (error) {
      this.#state = undefined;
      this.#setHealth({ ...this.#health, error: hookError(messageOf(error), 413) });
    }
  }

  /** @param {Fields} event @param {Subscription} subscription */
  #onEvent(event, subscription) {
    if (['open', 'error', 'close'].includes(event.type)) this.#setHealth(healthAfter(event, subscription));
    for (const { view } of this.#views.values()) view.handle(event, subscription);
  }

  /** @param {import('./types.js').Health} health */
  #setHealth(health) {
    if (health.status === this.#health.status && health.error === this.#health.error) return;
    this.#health = health;
    for (const kind of this.#views.keys()) this.#invalidate(kind);
  }

  /** @param {Consumer['kind']} kind */
  #invalidate(kind) {
    const entry = this.#views.get(kind);
    if (entry) entry.isStale = true;
    beforeNextFrame(this.#publishSnapshots);
  }

  #publishSnapshots = () => {
    for (const [kind, entry] of this.#views) {
      if (!entry.isStale) continue;
      entry.isStale = false;
      entry.snapshot = entry.view.snapshot(this.#health);
      for (const { onChange } of this.#consumersOf(kind)) onChange();
    }
  };
}
