// Spaces out the starts of handlers that compute, so that a batch of them does not block the extension of its own leases.
import { endOfIteration, now, sleep } from './clock.js';

// Handlers that start within this time of each other need no pause.
const SLICE_MS = 50;
// An unreachable server must not keep the handlers from starting.
const PAUSE_MS_MAX = 500;
const CHECK_SECONDS = 0.001;

export class Pacer {
  /** When the first handler since the last pause or response has started. That one never waits, however busy the process is. @type {number | undefined} */
  #sliceStart;
  #urgentRequests = 0;
  /** @type {Promise<void> | undefined} */
  #pause;

  /** Resolves when the handler of a task that has just arrived may start. */
  async turn() {
    this.#sliceStart = undefined;
    for (;;) {
      // Each waiter resumes in a callback of its own, so the time includes what the previous handler has done in microtasks.
      await endOfIteration();
      if (!this.#pause && now() - (this.#sliceStart ??= now()) < SLICE_MS) return;
      await (this.#pause ??= this.#runEventLoop());
    }
  }

  /** Makes a pause last until `request` has ended. @param {Promise<void>} request */
  async prioritize(request) {
    this.#urgentRequests += 1;
    await request;
    this.#urgentRequests -= 1;
  }

  /** A request takes several iterations of the event loop, and each handler would delay one of them. */
  async #runEventLoop() {
    const deadline = now() + PAUSE_MS_MAX;
    do await sleep(CHECK_SECONDS);
    while (this.#urgentRequests && now() < deadline);
    this.#sliceStart = undefined;
    this.#pause = undefined;
  }
}
