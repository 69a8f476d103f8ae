// Tells a chat's sync when its conversation may have changed, and when its user has.
import { mayConcern } from './notification.js';

/** @import { Client } from '../store/types.js' */

/**
 * @typedef {object} SessionListener
 * @property {() => void} onChange The conversation may have changed.
 * @property {(user: string) => void} onUser The client has another user.
 * @property {() => void} onSuspend The client has lost its user or its right.
 * @property {(problem: string) => void} onProblem
 */

export class SessionWatch {
  #client;
  #chatId;
  #listener;
  #isSuspended = false;
  /** @type {Pick<Client, 'user' | 'relay'>} */
  #login = { user: null, relay: null };
  /** @type {string | undefined} */
  #channel;
  #unwatchChannel = () => {};
  #unwatchClient = () => {};

  /** @param {Client} client @param {string} chatId @param {SessionListener} listener */
  constructor(client, chatId, listener) {
    this.#client = client;
    this.#chatId = chatId;
    this.#listener = listener;
  }

  /** The backend's session can outlast the client's, so loads wait for the next user or subscription. */
  get isSuspended() {
    return this.#isSuspended;
  }

  start() {
    this.#unwatchClient = this.#client.subscribe(({ user, relay }) => {
      const before = this.#login;
      this.#login = { user, relay };
      // The client drops its connection when the user changes. While wrs is down, that is the only sign, because `user` is not verified.
      if (before.relay && !relay) this.#suspend();
      if (!user || user === before.user) return;
      this.#isSuspended = false;
      this.#listener.onUser(user);
    });
  }

  close() {
    this.#unwatchClient();
    this.unwatch();
  }

  /** A live view knows when a change may have been missed, and loses its data with its user or its right. @param {string} channel */
  watch(channel) {
    if (channel === this.#channel) return;
    this.unwatch();
    this.#channel = channel;
    const load = () => {
      this.#isSuspended = false;
      this.#listener.onChange();
      return true;
    };
    const live = this.#client.live(channel, {
      load,
      apply: (data, message) => (mayConcern(message, this.#chatId) ? load() : data),
    });
    let before = live.get();
    this.#unwatchChannel = live.subscribe((view) => {
      if (view.error && view.error !== before.error) this.#listener.onProblem(`${channel}: ${view.error.message}`);
      if (before.data && !view.data) this.#suspend();
      before = view;
    });
  }

  unwatch() {
    this.#unwatchChannel();
    this.#unwatchChannel = () => {};
    this.#channel = undefined;
  }

  #suspend() {
    this.#isSuspended = true;
    this.#listener.onSuspend();
  }
}
