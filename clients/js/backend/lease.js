// Keeps the lease of one task, and notices when it is lost.
import { now, sleep, startTimer } from './clock.js';
import { channelPath, duration, warn } from './http.js';

/** @import { Http, RelayError } from './http.js' */

const CONFIRM_SECONDS_MIN = 1;

export class Lease {
  #http;
  #queue;
  #id;
  #cursor;
  #seconds;
  #interval;
  #deadline = 0;
  #lost = new AbortController();
  #ended = new AbortController();
  #cancelExpiry = () => {};

  /**
   * Starts to extend the lease. `interval` returns the time between two extensions.
   * @param {Http} http @param {string} queue @param {{ lease: string, cursor: string }} message @param {number} seconds @param {() => number} interval
   */
  constructor(http, queue, { lease, cursor }, seconds, interval) {
    this.#http = http;
    this.#queue = queue;
    this.#id = lease;
    this.#cursor = cursor;
    this.#seconds = seconds;
    this.#interval = interval;
    this.#restartExpiry();
    this.#keep();
  }

  /** Aborted when another worker may have the task, or it was cancelled. */
  get lost() {
    return this.#lost.signal;
  }

  /** Reports the result, unless the lease is lost. @param {string} action @param {object} options */
  async settle(action, options) {
    this.#end();
    if (this.lost.aborted) return;
    await this.#http.request('POST', this.#path(action), options).catch((error) => warn(`Cannot ${action} task ${this.#cursor}: ${error.message}`));
  }

  async #keep() {
    const stop = this.#ended.signal;
    let hasWarned = false;
    for (;;) {
      await sleep(this.#interval(), stop);
      if (stop.aborted) return;
      // A silent node must leave time to ask another one.
      const timeout = Math.max((this.#deadline - now()) / 2000, CONFIRM_SECONDS_MIN);
      try {
        await this.#http.send('POST', this.#path('extend'), { for: duration(this.#seconds) }, { stop, timeout });
        if (!stop.aborted) this.#restartExpiry();
        hasWarned = false;
      } catch (error) {
        const { message, code, status } = /** @type {RelayError} */ (error);
        if (stop.aborted) return;
        if (code === 'lease-lost' && now() < this.#deadline) this.#lose(`Task ${this.#cursor} was cancelled.`);
        else if (code === 'lease-lost' || status === 404) this.#lose(`The lease of task ${this.#cursor} is lost, and its handler is cancelled: ${message}`);
        else if (!hasWarned) warn(`Cannot extend the lease of task ${this.#cursor}: ${message}`);
        hasWarned = true;
      }
    }
  }

  /** A worker that cannot reach the server has only its own clock. */
  #restartExpiry() {
    this.#cancelExpiry();
    this.#deadline = now() + this.#seconds * 1000;
    const why = `The lease of task ${this.#cursor} has expired, because it could not be extended. Its handler is cancelled.`;
    this.#cancelExpiry = startTimer(this.#seconds, () => this.#lose(why));
  }

  /** @param {string} why */
  #lose(why) {
    this.#end();
    warn(why);
    this.#lost.abort();
  }

  #end() {
    this.#cancelExpiry();
    this.#ended.abort();
  }

  /** @param {string} action */
  #path(action) {
    return channelPath(this.#queue, 'leases', this.#id, action);
  }
}
