// The projection of `client.channel`: the newest messages.
import { callGuarded } from './observable.js';

/** @import { Fields } from '../src/internal.js' */
/** @import { Projection, ProjectionHost } from './internal.js' */
/** @import { ChannelOptions, Health, Message } from './types.js' */

export const KEEP_DEFAULT = 200;

/** Copies the fields of a message from its event. @param {Fields} event @returns {Message<any>} */
export const toMessage = ({ channel, cursor, user, name, time, data, json }) => ({
  channel,
  cursor,
  user,
  name,
  time,
  data,
  json,
});

/** @implements {Projection} */
export class MessagesProjection {
  /** @type {Message<any>[]} */
  #messages = [];
  /** A copy of `#messages` for snapshots, until that changes. @type {Message<any>[] | null} */
  #copy = null;
  #gaps = 0;
  #host;
  #options;

  /** @param {ProjectionHost} host @param {ChannelOptions<any>} options */
  constructor(host, options) {
    this.since = options.since || undefined;
    this.#host = host;
    this.#options = options;
  }

  get count() {
    return this.#messages.length;
  }

  /** @param {MessagesProjection} source */
  copy(source) {
    this.#messages = [...source.#messages];
    this.#trim();
    this.#changed();
  }

  /** @param {Fields} event */
  handle(event) {
    if (event.type === 'message') this.#onMessage(toMessage(event));
    else if (event.type === 'gap') this.#onGap(event);
  }

  /** @param {Health} health */
  snapshot(health) {
    this.#copy ??= [...this.#messages];
    return { ...health, messages: this.#copy, gaps: this.#gaps, hasGap: this.#gaps > 0, publish: this.#host.publish };
  }

  /** @param {Message<any>} message */
  #onMessage(message) {
    this.#messages.push(message);
    this.#trim();
    this.#changed();
    callGuarded(this.#options.onMessage, message);
  }

  /** @param {Fields} event */
  #onGap({ lost, keepsMessages }) {
    this.#gaps += 1;
    if (!keepsMessages) this.#messages = [];
    this.#changed();
    this.#host.invalidate();
    callGuarded(this.#options.onGap, { lost });
  }

  #trim() {
    const excess = this.#messages.length - (this.#options.keep ?? KEEP_DEFAULT);
    if (excess > 0) this.#messages.splice(0, excess);
  }

  #changed() {
    // With `keep: 0`, messages cause no new snapshot.
    if (!this.#messages.length && !this.#copy?.length) return;
    this.#copy = null;
    this.#host.invalidate();
  }
}
