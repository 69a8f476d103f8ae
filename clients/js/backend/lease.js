// Keeps the lease of one task, and notices when it is lost.
import { now } from './clock.js';
import { channelPath, duration, warn, warnOfRetry } from './http.js';

/** @import { TimerGroup } from './clock.js' */
/** @import { Http, RelayError } from './http.js' */
/** @import { Pacer } from './pacer.js' */

const CONFIRM_SECONDS_MIN = 1;

/**
 * What the leases of a worker share. `interval` returns the time between two extensions of a lease of that length.
 * @typedef {{ http: Http, queue: string, interval: (seconds: number) => number, timers: TimerGroup, pacer: Pacer }} Terms
 */

/** Most tasks end before their first extension. Until then, a lease has only one shared timer. */
export class Lease {
  #terms;
  #id;
  #cursor;
  #seconds;
  #onLost;
  #deadline;
  #isLost = false;
  #cancelExtension;
  /** @type {(() => void) | undefined} */
  #cancelExpiry;
  /** @type {AbortController | undefined} */
  #extending;
  #hasWarned = false;

  /**
   * Extends a lease that has just arrived, until `end`.
   * @param {Terms} terms @param {{ lease: string, cursor: string }} message @param {number} seconds @param {() => void} onLost
   */
  constructor(terms, { lease, cursor }, seconds, onLost) {
    this.#terms = terms;
    this.#id = lease;
    this.#cursor = cursor;
    this.#seconds = seconds;
    this.#onLost = onLost;
    this.#deadline = now() + seconds * 1000;
    this.#cancelExtension = this.#scheduleExtension();
  }

  /** Whether another worker may have the task, or it was cancelled. */
  get isLost() {
    return this.#isLost;
  }

  end() {
    this.#cancelExtension();
    this.#cancelExpiry?.();
    this.#extending?.abort();
  }

  #scheduleExtension() {
    const { timers, interval, pacer } = this.#terms;
    return timers.start(interval(this.#seconds), () => pacer.prioritize(this.#extend()));
  }

  async #extend() {
    const { http, queue } = this.#terms;
    const stop = (this.#extending ??= new AbortController()).signal;
    if (!this.#cancelExpiry) this.#expireAt(this.#deadline);
    // A silent node must leave time to ask another one.
    const timeout = Math.max((this.#deadline - now()) / 2000, CONFIRM_SECONDS_MIN);
    try {
      await http.send(
        'POST',
        channelPath(queue, 'leases', this.#id, 'extend'),
        { for: duration(this.#seconds) },
        { stop, timeout, inLoop: true },
      );
      if (!stop.aborted) this.#expireAt(now() + this.#seconds * 1000);
      this.#hasWarned = false;
    } catch (error) {
      if (!stop.aborted) this.#onRefused(/** @type {RelayError} */ (error));
    }
    if (!stop.aborted) this.#cancelExtension = this.#scheduleExtension();
  }

  /** @param {RelayError} error */
  #onRefused(error) {
    const { message, code, status, isTemporary } = error;
    if (code === 'lease-lost' && now() < this.#deadline) {
      this.#lose(`Task ${this.#cursor} was cancelled.`);
    } else if (code === 'lease-lost' || (status === 404 && !isTemporary)) {
      this.#lose(`The lease of task ${this.#cursor} is lost, and its handler is cancelled: ${message}`);
    } else if (!this.#hasWarned) {
      warnOfRetry(`Cannot extend the lease of task ${this.#cursor}`, error);
    }
    this.#hasWarned = true;
  }

  /** A worker that cannot reach the server has only its own clock. @param {number} deadline */
  #expireAt(deadline) {
    this.#cancelExpiry?.();
    this.#deadline = deadline;
    const why = `The lease of task ${this.#cursor} has expired, because it could not be extended. Its handler is cancelled.`;
    this.#cancelExpiry = this.#terms.timers.start((deadline - now()) / 1000, () => this.#lose(why));
  }

  /** @param {string} why */
  #lose(why) {
    this.end();
    this.#isLost = true;
    warn(why);
    this.#onLost();
  }
}
