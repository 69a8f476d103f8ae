// The projection of `client.presence`: the online users, and the states of other connections.

/** @import { Fields } from '../src/internal.js' */
/** @import { Subscription } from '../wrs.js' */
/** @import { Projection, ProjectionHost } from './internal.js' */
/** @import { Health } from './types.js' */

/** @implements {Projection} */
export class PresenceProjection {
  since = null;
  /** The subscription whose list has arrived last. @type {Subscription | null} */
  #source = null;
  // Each list is rebuilt only after it has changed.
  /** @type {unknown[] | null} */
  #users = null;
  /** @type {unknown[] | null} */
  #others = null;
  /** The last state that this view has set. @type {unknown} */
  #state;
  #host;

  /** @param {ProjectionHost} host */
  constructor(host) {
    this.#host = host;
  }

  resume() {
    if (this.#state !== undefined) this.#host.setState(this.#state);
  }

  /** @param {Fields} event @param {Subscription} subscription */
  handle({ type, member }, subscription) {
    // A subscription that this view joins can already have its list. A new one sends it after `open`.
    if (type === 'presence' || (type === 'open' && subscription.users.size)) this.#show(subscription);
    else if (type === 'close') this.#show(null);
    else if (type === 'state' && member !== subscription.member) this.#onStatesChanged();
  }

  /** @param {Health} health */
  snapshot(health) {
    const { users = [], states = [], member: own } = this.#source ?? {};
    this.#users ??= [...users].map(([user, info]) => ({ user, info }));
    this.#others ??= [...states]
      .filter(([member]) => member !== own)
      .map(([member, { user, state }]) => ({ member, user, state }));
    return { ...health, users: this.#users, others: this.#others, setState: this.#setState };
  }

  /** @param {unknown} state */
  #setState = (state) => {
    this.#state = state ?? null;
    this.#host.setState(this.#state);
  };

  /** @param {Subscription | null} source */
  #show(source) {
    this.#source = source;
    this.#users = null;
    this.#onStatesChanged();
  }

  #onStatesChanged() {
    this.#others = null;
    this.#host.invalidate();
  }
}
