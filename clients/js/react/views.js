// What each kind of hook makes of a subscription's events.
import { distance } from '../src/cursor.js';
import { CLOSING } from '../src/events.js';
import { EMPTY_VIEW, StreamReader } from '../stream/reader.js';
import { CONNECTING_HEALTH } from './status.js';

/** @import { Subscription } from '../wrs.js' */
/** @import { Fields } from '../src/internal.js' */
/** @import { Consumer } from './channel-store.js' */
/** @import { Health, Message } from './types.js' */

/**
 * @typedef {object} View
 * @property {string | number} since Where the view needs the subscription to start.
 * @property {(event: Fields, subscription: Subscription) => void} handle
 * @property {(health: Health) => unknown} snapshot The immutable value that the hooks return.
 * @property {(subscription: Subscription) => void} [onJoin] The view was added to a running subscription.
 * @property {(cursor: string | null) => void} [onRestart] A new subscription replaces the one that had reached `cursor`.
 * @property {() => void} [stop]
 */

/** @typedef {{ since: Consumer['since'], consumers: () => Consumer[], onChange: () => void }} ViewOptions */

/** @implements {View} */
class MessagesView {
  /** @type {Message<any>[]} */
  #messages = [];
  /** A copy of `#messages`, until that changes. @type {Message<any>[] | null} */
  #copy = null;
  #hasGap = false;
  #hasStarted = false;
  /** A replay for another view repeats the messages up to this cursor. @type {string | null} */
  #seen = null;
  #options;

  /** @param {ViewOptions} options */
  constructor(options) {
    this.since = options.since || 'now';
    this.#options = options;
  }

  /** A view that starts at `now` has no interest in a replay. */
  onJoin() {
    this.#hasStarted = this.since === 'now';
  }

  /** @param {string | null} cursor */
  onRestart(cursor) {
    if (this.#hasStarted && !(distance(cursor, this.#seen) < 0)) this.#seen = cursor ?? this.#seen;
    this.#hasStarted = true;
  }

  /** @param {Fields} event */
  handle({ type, channel, cursor, user, name, time, data, json }) {
    if (type === 'gap') {
      [this.#messages, this.#hasGap] = [[], true];
      this.#changed();
    } else if (type === 'message' && !(distance(cursor, this.#seen) <= 0)) {
      const [message, consumers] = [{ channel, cursor, user, name, time, data, json }, this.#options.consumers()];
      const excess = this.#messages.push(message) - Math.max(0, ...consumers.map(({ keep }) => keep));
      if (excess > 0) this.#messages.splice(0, excess);
      if (this.#messages.length) this.#changed();
      for (const { onMessage } of consumers) callGuarded(onMessage, message);
    }
  }

  /** @param {Health} health */
  snapshot(health) {
    return { ...health, messages: this.#copy ??= [...this.#messages], hasGap: this.#hasGap };
  }

  #changed() {
    this.#copy = null;
    this.#options.onChange();
  }
}

/** Reports an exception as uncaught, without keeping the message from other hooks. @param {Consumer['onMessage']} callback @param {Message<any>} message */
function callGuarded(callback, message) {
  try {
    callback(message);
  } catch (error) {
    setTimeout(() => { throw error; });
  }
}

/** @implements {View} */
class PresenceView {
  since = 'now';
  /** The subscription whose list has arrived last. @type {Subscription | null} */
  #source = null;
  // Each list is rebuilt only after it has changed.
  /** @type {unknown[] | null} */
  #users = null;
  /** @type {unknown[] | null} */
  #others = null;
  #onChange;

  /** @param {ViewOptions} options */
  constructor({ onChange }) {
    this.#onChange = onChange;
  }

  /** @param {Subscription} subscription */
  onJoin(subscription) {
    if (subscription.readyState < CLOSING) this.#source = subscription;
  }

  /** @param {Fields} event @param {Subscription} subscription */
  handle({ type, member }, subscription) {
    if (type !== 'presence' && type !== 'close' && (type !== 'state' || member === subscription.member)) return;
    this.#source = type === 'close' ? null : subscription;
    if (type !== 'state') this.#users = null;
    this.#others = null;
    this.#onChange();
  }

  /** @param {Health} health */
  snapshot(health) {
    const { users = [], states = [], member: own } = this.#source ?? {};
    this.#users ??= [...users].map(([user, info]) => ({ user, info }));
    this.#others ??= [...states].filter(([member]) => member !== own).map(([member, { user, state }]) => ({ member, user, state }));
    return { ...health, users: this.#users, others: this.#others };
  }
}

/** @implements {View} */
class StreamView {
  since = 'all';
  #reader;
  #onChange;

  /** @param {ViewOptions} options */
  constructor({ onChange }) {
    this.#onChange = onChange;
    this.#reader = new StreamReader(onChange);
  }

  onRestart() {
    this.#reader.stop();
    this.#reader = new StreamReader(this.#onChange);
  }

  /** @param {Fields} event @param {Subscription} subscription */
  handle(event, subscription) {
    this.#reader.handle(event, subscription);
  }

  snapshot() {
    return this.#reader.view;
  }

  stop() {
    this.#reader.stop();
  }
}

/** @param {new (options: ViewOptions) => View} Class @param {object} initial @param {object} [withoutChannel] */
const kind = (Class, initial, withoutChannel = { ...initial, status: 'closed' }) => (
  { create: (/** @type {ViewOptions} */ options) => new Class(options), initial, withoutChannel });

export const VIEWS = {
  messages: kind(MessagesView, { ...CONNECTING_HEALTH, messages: [], hasGap: false }),
  presence: kind(PresenceView, { ...CONNECTING_HEALTH, users: [], others: [] }),
  stream: kind(StreamView, EMPTY_VIEW, EMPTY_VIEW),
};
