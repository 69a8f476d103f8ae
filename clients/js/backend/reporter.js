// Sends an ack, a nack or a release on its lease's own route, and copes with a server that refuses its options.
//
// The lease is no longer extended by then. If it expired, the task would lose an attempt and its delay. So a refused option is dropped
// at once, and the task still waits about as long as its handler has asked.
import { JsonText, channelPath, duration, warn } from './http.js';
import { retryDelay } from './retry-delay.js';

/** @import { Http, RelayError } from './http.js' */
/** @import { Leased, Outcome } from './slots.js' */
/** @typedef {Outcome['options']} Options */

/** Replaces `at` with a delay by this machine's clock. @param {Options} options @returns {Options} */
const withDelay = ({ at, ...options }) =>
  at ? { ...options, delay: duration(retryDelay((Date.parse(at) - Date.now()) / 1000)) } : options;

/**
 * What to send after a refusal, and what the log then says.
 * @param {Options} options @param {number} status @returns {[Options, string] | undefined}
 */
function fallback(options, status) {
  if (options.pause && [400, 403].includes(status)) {
    return [{ ...options, pause: undefined }, 'is released, but its queue is not paused'];
  }
  if (options.at && status === 400) {
    return [withDelay(options), 'waits for a delay, because the server has refused "at"'];
  }
}

export class Reporter {
  #queue;
  #post;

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
    const body = result ? new JsonText(`{"result":${result}}`) : options;
    try {
      await this.#post(channelPath(this.#queue, 'leases', task.lease, action), body);
    } catch (caught) {
      const error = /** @type {RelayError} */ (caught);
      const next = fallback(options, error.status);
      if (!next) throw error;
      await this.send(task, { action, options: next[0] });
      warn(`Task ${task.cursor} ${next[1]}: ${error.message}`);
    }
  }
}
