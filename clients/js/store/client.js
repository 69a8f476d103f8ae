// The result of `createClient`: the token, and the session of the current user.
//
// Invariant: nothing passes from one user to another. Connections, cursors and data belong to a session, and a new user gets a new one.
import { Observable, expose } from './observable.js';
import { Session } from './session.js';

/** @import { ClientOptions } from './types.js' */

/** A connection cannot change between a function, a string and no token. @param {ClientOptions['token']} token */
const kindOf = (token) => (token ? typeof token : null);

export class Client {
  /** For each view with listeners, a function that moves it to the current session. @type {Set<() => void>} */
  activeViews = new Set();
  #url;
  #token;
  #session;
  #observable;

  /** @param {ClientOptions} options */
  constructor({ url, token }) {
    this.#url = url;
    this.#token = token;
    this.#session = this.#createSession();
    const methods = {
      retry: () => this.#session.retry(),
      refresh: this.#refresh.bind(this),
      close: () => this.#session.close(),
    };
    this.#observable = new Observable(
      () => ({ ...this.#session.snapshot(), ...methods }),
      () => this.#connectSoon(),
    );
  }

  get session() {
    return this.#session;
  }

  expose() {
    return expose(
      () => this.#observable.get(),
      (listener) => this.#observable.subscribe(listener),
    );
  }

  /** @returns {Session} */
  #createSession() {
    return new Session({
      url: this.#url,
      token: () => this.#token,
      invalidate: () => this.#observable.invalidate(),
      update: () => this.#observable.update(),
      onUserChanged: () => this.#replaceSession(),
    });
  }

  #replaceSession() {
    this.#session.close();
    this.#session = this.#createSession();
    for (const followSession of [...this.activeViews]) followSession();
    this.#observable.update();
    this.#connectSoon();
  }

  /** Rendering on a server subscribes and unsubscribes at once, and must open nothing. */
  #connectSoon() {
    Promise.resolve().then(() => this.#observable.hasListeners && this.#session.connect());
  }

  /** @param {ClientOptions['token']} token */
  async #refresh(token = this.#token) {
    const session = this.#session;
    const needsConnection = kindOf(token) !== kindOf(this.#token) && session.snapshot().relay;
    this.#token = token;
    if (needsConnection && !token) return this.#replaceSession();
    if (needsConnection) session.close();
    try {
      await session.refresh();
    } catch (error) {
      // The connection has closed for another user, whose own connection uses the token.
      if (session === this.#session) throw error;
    }
  }
}
