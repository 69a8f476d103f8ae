// The online users of one subscription, and the presence states of their connections.
import { fireUnlessClosed } from '../events.js';

/** @import { Fields } from '../internal.js' */

export class Presence {
  /** @type {Map<string, any>} */
  #users = new Map();
  /** The part of a new list of users that has arrived so far. @type {Map<string, any>} */
  #incoming = new Map();
  /** By member. @type {Map<string, { user: string, state: any }>} */
  #states = new Map();
  #target;

  /** @param {import('../events.js').Emitter} target */
  constructor(target) {
    this.#target = target;
  }

  get users() {
    return this.#users;
  }

  get states() {
    return this.#states;
  }

  /** Handles an event of the channel, and ignores those that do not concern presence. @param {string} name @param {Fields} fields */
  handle(name, fields) {
    const { user, info } = fields;
    if (name === 'open') {
      this.#incoming = new Map();
    } else if (name === 'presence') {
      this.#onList(fields);
    } else if (name === 'state') {
      this.#onState(fields);
    } else if (name === 'join' || name === 'leave') {
      if (name === 'join') this.#users.set(user, info);
      else this.#users.delete(user);
      fireUnlessClosed(this.#target, name, { user, info });
      fireUnlessClosed(this.#target, 'presence');
    }
  }

  /** @param {Fields} fields */
  #onList({ users, more }) {
    for (const { user, info } of users) this.#incoming.set(user, info);
    if (more) return;
    [this.#users, this.#incoming] = [this.#incoming, new Map()];
    // The current states follow the list.
    for (const [member, { user }] of this.#states) this.#onState({ user, member, state: null });
    fireUnlessClosed(this.#target, 'presence');
  }

  /** @param {Fields} fields */
  #onState({ user, member, state }) {
    if (state !== null) this.#states.set(member, { user, state });
    else if (!this.#states.delete(member)) return;
    fireUnlessClosed(this.#target, 'state', { user, member, state });
  }
}
