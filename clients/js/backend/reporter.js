// Sends an ack, a nack or a release on its lease's own route, and copes with a server that refuses or ignores its options.
//
// The lease is no longer extended by then. If it expired, the task would lose an attempt and its delay. So a refused option is dropped
// at once, and the task still waits about as long as its handler has asked.
import { now } from './clock.js';
import { JsonText, channelPath, duration, warn } from './http.js';
import { retryDelay } from './retry-delay.js';

/** @import { Http, RelayError } from './http.js' */
/** @import { Leased, Outcome } from './slots.js' */
/** @typedef {Outcome['options']} Options */

// The longest delay that wrs 0.10 accepts.
const OLD_DELAY_MS_MAX = 30 * 86400_000;
// How long `at` is sent as a delay after a server has ignored it. The server may be upgraded while this worker runs.
const DELAYS_INSTEAD_MS = 3600_000;

/** A cluster responds with 503 until all its nodes know an option. @param {RelayError} error */
const mayConcernOption = ({ status, code, isUncertain }) =>
  [400, 403, 503].includes(status) && !isUncertain && code !== 'storage-unavailable';

/** Replaces `at` with a delay by this machine's clock. @param {Options} options @returns {Options} */
const withDelay = ({ at, ...options }) =>
  at ? { ...options, delay: duration(retryDelay((Date.parse(at) - Date.now()) / 1000)) } : options;

/**
 * What to send after a refusal, and what the log then says.
 * @param {Options} options @param {number} status @returns {[Options, string] | undefined}
 */
function fallback(options, status) {
  if (options.pause) return [{ ...options, pause: undefined }, 'is released, but its queue is not paused'];
  if (options.at) return [withDelay(options), 'waits for a delay, because the server has refused "at"'];
  if (status === 400 && parseInt(options.delay ?? '') > OLD_DELAY_MS_MAX) {
    return [{ ...options, delay: `${OLD_DELAY_MS_MAX}ms` }, 'waits for only 30 days'];
  }
}

export class Reporter {
  #queue;
  #post;
  #sendsDelaysUntil = 0;

  /** @param {string} queue @param {(path: string, body: unknown) => ReturnType<Http['send']>} post */
  constructor(queue, post) {
    this.#queue = queue;
    this.#post = post;
  }

  /**
   * Makes one attempt. In an outage the fallback fails too, so the next attempt has all options again.
   * @param {Pick<Leased, 'lease' | 'cursor'>} task @param {Outcome} outcome
   */
  async send(task, { action, options, result }) {
    if (now() < this.#sendsDelaysUntil) options = withDelay(options);
    const body = result ? new JsonText(`{"result":${result}}`) : options;
    try {
      const { data } = await this.#post(channelPath(this.#queue, 'leases', task.lease, action), body);
      this.#confirm(task.cursor, options, data);
    } catch (caught) {
      const error = /** @type {RelayError} */ (caught);
      const next = mayConcernOption(error) && fallback(options, error.status);
      if (!next) throw error;
      await this.send(task, { action, options: next[0] });
      warn(`Task ${task.cursor} ${next[1]}: ${error.message}`);
    }
  }

  /** @param {string} cursor @param {Options} options @param {{ at?: number, pause?: boolean } | null} [data] */
  #confirm(cursor, { at, pause, dead }, data) {
    if (pause && !data?.pause) warn(`Task ${cursor} is released, but its queue is not paused. That needs wrs 0.11.`);
    if (at && !dead && data?.at === undefined) {
      // It is too late for this report. But a handler that releases the task again must not run in a busy loop.
      this.#sendsDelaysUntil = now() + DELAYS_INSTEAD_MS;
      warn(`Task ${cursor} may run early, because "at" needs wrs 0.11. This worker now sends delays instead.`);
    }
  }
}
