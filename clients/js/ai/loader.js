// Decides when a chat loads its conversation: on request, after a failure, and regularly while it waits. One load runs at a time.

// The route notices a dead writer only during a request, and a notification can be lost.
const POLL_MS = 5_000;
// The longest delay after a failed load starts at RETRY_MS and doubles with each failure, up to RETRY_MS_MAX.
const RETRY_MS = 1_000;
const RETRY_MS_MAX = 30_000;

export class Loader {
  #load;
  #isWaiting;
  /** @type {AbortController | null} */
  #running = null;
  #isDue = false;
  #failures = 0;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {(signal: AbortSignal) => Promise<boolean>} load Resolves to whether it has succeeded. @param {() => boolean} isWaiting */
  constructor(load, isWaiting) {
    this.#load = load;
    this.#isWaiting = isWaiting;
  }

  /** Loads now, or after the running load. */
  request() {
    if (this.#running) this.#isDue = true;
    else this.#run();
  }

  /** Discards the running load, whose result may be older than what the chat shows, and starts another after `delay`. */
  restart(delay = POLL_MS) {
    this.cancel();
    this.#timer = setTimeout(() => this.#run(), delay);
  }

  cancel() {
    clearTimeout(this.#timer);
    this.#running?.abort();
    this.#running = null;
    this.#isDue = false;
  }

  async #run() {
    this.cancel();
    const { signal } = (this.#running = new AbortController());
    const startedAt = performance.now();
    const hasSucceeded = await this.#load(signal);
    if (signal.aborted) return;
    this.#running = null;
    this.#failures = hasSucceeded ? 0 : this.#failures + 1;
    // The delay is random, so that the pages of a failed backend do not all return at once.
    const untilRetry = hasSucceeded
      ? Infinity
      : (Math.min(RETRY_MS_MAX, RETRY_MS * 2 ** (this.#failures - 1)) * (1 + Math.random())) / 2;
    const untilPoll = this.#isWaiting() ? Math.max(0, startedAt + POLL_MS - performance.now()) : Infinity;
    const delay = Math.min(untilRetry, untilPoll);
    if (this.#isDue) this.#run();
    else if (delay < Infinity) this.restart(delay);
  }
}
