// Calls the application's token function, and waits for it for as long as it takes.
//
// A backend still works on a request that its client has given up. If pages discarded late results and asked again, a crowd of them
// would keep a slow backend busy forever. So all who need a token share one call, and a repeated call does not replace the earlier ones.
import { CLOSED } from '../errors.js';

/** @import { ConnectOptions, Token } from '../../wrs.d.ts' */

// A call can hang, so it is repeated after this time.
const REPEAT_MS = 30_000;

export class TokenSource {
  /** Calls are numbered from 1. */
  #lastCall = 0;
  /** The latest call that has returned. */
  #lastReturned = 0;
  /** Each accepts the results from its `firstCall` on. @type {Set<{ firstCall: number, resolve: () => void, reject: (error: unknown) => void }>} */
  #waiters = new Set();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #source;
  #onToken;
  #onOverdue;

  /** @param {ConnectOptions['token']} source @param {(token: Token) => void} onToken @param {(message: string) => void} onOverdue */
  constructor(source, onToken, onOverdue) {
    this.#source = source;
    this.#onToken = onToken;
    this.#onOverdue = onOverdue;
  }

  get isFunction() {
    return typeof this.#source === 'function';
  }

  /** Waits for the next result of any call. Calls the function unless somebody is waiting already. */
  next(mustCall = false) {
    return this.#wait(0, mustCall || !this.#waiters.size);
  }

  /** Calls the function now, and waits for a result that is no older than this call. */
  fresh() {
    return this.#wait(this.#lastCall + 1, true);
  }

  /** Ends every wait with this error. @param {unknown} error */
  fail(error = new Error(CLOSED)) {
    clearTimeout(this.#timer);
    for (const { reject } of this.#waiters) reject(error);
    this.#waiters.clear();
  }

  /** @param {number} firstCall @param {boolean} mustCall @returns {Promise<void>} */
  #wait(firstCall, mustCall) {
    return new Promise((resolve, reject) => {
      this.#waiters.add({ firstCall, resolve, reject });
      if (mustCall) this.#call();
    });
  }

  async #call() {
    const source = this.#source;
    const call = ++this.#lastCall;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#onOverdue(`The token function has not returned within ${REPEAT_MS / 1000} seconds.`);
      // The application's listener may have closed or refreshed the connection.
      if (this.#waiters.size && call === this.#lastCall) this.#call();
    }, REPEAT_MS);
    try {
      this.#onReturned(call, await (typeof source === 'function' ? source() : source));
    } catch (error) {
      // After a failure of an earlier call, such as a proxy's timeout, the latest one can still succeed.
      if (call === this.#lastCall) this.fail(error);
    }
  }

  /** @param {number} call @param {Token} token */
  #onReturned(call, token) {
    // This result could undo a logout or a login that a later call has reported.
    if (call < this.#lastReturned) return;
    this.#lastReturned = call;
    this.#onToken(token);
    for (const waiter of this.#waiters) {
      if (waiter.firstCall > call) continue;
      this.#waiters.delete(waiter);
      waiter.resolve();
    }
    if (!this.#waiters.size) clearTimeout(this.#timer);
  }
}
