// The length of a worker's leases: the program's own, or else the queue's `lease`.
import { relayError } from './delivery.js';
import { channelPath, warn } from './http.js';

/** @import { Http } from './http.js' */

const FALLBACK_SECONDS = 30;

export class LeaseLength {
  #http;
  #queue;
  #seconds;

  /** @param {Http} http @param {string} queue @param {number} [seconds] */
  constructor(http, queue, seconds) {
    this.#http = http;
    this.#queue = queue;
    this.#seconds = seconds;
  }

  get seconds() {
    return this.#seconds ?? FALLBACK_SECONDS;
  }

  /** Whether `read` has nothing more to find out. */
  get isKnown() {
    return this.#seconds !== undefined;
  }

  /** Asks each node until one responds. A named queue may not exist before the first request for a task. @param {AbortSignal} stop */
  async read(stop) {
    for (let tries = 0; tries < this.#http.nodeCount && !this.isKnown && !stop.aborted; tries += 1) {
      try {
        const { data } = await this.#http.send('GET', channelPath(this.#queue), undefined, {
          stop,
          needs: 'data',
          inLoop: true,
        });
        this.#seconds = data?.queue?.lease / 1000 || FALLBACK_SECONDS;
      } catch (caught) {
        const { isTemporary, status, message } = relayError(caught);
        if (isTemporary) continue;
        if (status === 404) return;
        warn(
          `Leases last ${FALLBACK_SECONDS} seconds unless you pass "lease" to work, because the settings of ${this.#queue} cannot be read: ${message}`,
        );
        this.#seconds = FALLBACK_SECONDS;
      }
    }
  }
}
