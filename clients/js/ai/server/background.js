// The work of one request or task that may continue after its response.
import { startTimer } from '../../backend/clock.js';
import { warn } from '../../backend/http.js';

export class Background {
  /** @type {Promise<unknown>[]} */
  #pending = [];

  /** A failure is logged. @param {string} purpose @param {Promise<unknown>} work */
  add(purpose, work) {
    this.#pending.push(work.catch((error) => warn(`Cannot ${purpose}.`, error)));
  }

  /** Adds `work`, and returns whether it has succeeded within `ms`. @param {number} ms @param {string} purpose @param {Promise<unknown>} work @returns {Promise<boolean>} */
  within(ms, purpose, work) {
    this.add(purpose, work);
    return new Promise((resolve) => {
      const cancelTimer = startTimer(ms / 1000, () => resolve(false));
      work
        .then(
          () => resolve(true),
          () => resolve(false),
        )
        .then(cancelTimer);
    });
  }

  /** Resolves when all work has ended, including the work that is added meanwhile. */
  async finished() {
    while (this.#pending.length) await this.#pending.pop();
  }
}
