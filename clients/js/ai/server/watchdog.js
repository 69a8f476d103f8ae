// Aborts a turn's signal when its stream is interrupted, or has been silent for so long that another process may have ended the turn.
//
// A process that thaws runs the model's pending callbacks before wrs can tell it anything, and possibly before any timer. So the signal
// also reads the clock whenever it is tested. The timer serves listeners, and the signals that are derived from this one.
import { startTimer } from '../../backend/clock.js';
import { SILENCE_MS_MAX } from './inspect.js';

/** @import { StreamSender } from '../../backend/stream-sender.js' */

// After a thaw, timers run in the order in which they were due, so a short period comes before most others.
const CHECK_SECONDS = 1;

export class Watchdog {
  #sender;
  #controller = new AbortController();
  #hasEnded = false;
  #cancelTimer = () => {};

  /** @param {StreamSender} sender */
  constructor(sender) {
    this.#sender = sender;
    sender.signal.addEventListener('abort', () => this.end(false));
    const { signal } = this.#controller;
    const isAborted = () => {
      this.#check();
      return Reflect.get(AbortSignal.prototype, 'aborted', signal);
    };
    const throwIfAborted = () => {
      if (isAborted()) throw signal.reason;
    };
    Object.defineProperties(signal, { aborted: { get: isAborted }, throwIfAborted: { value: throwIfAborted } });
    this.#checkRegularly();
  }

  /** The signal for `run`. */
  get signal() {
    return this.#controller.signal;
  }

  /** Stops watching, and aborts the signal unless the answer is complete. Only the first call counts. @param {boolean} isComplete */
  end(isComplete) {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#cancelTimer();
    if (!isComplete) this.#controller.abort();
  }

  #check() {
    if (this.#hasEnded || this.#sender.silenceMs < SILENCE_MS_MAX) return;
    this.#sender.interrupt(
      new Error(
        `No heartbeat has reached wrs for ${SILENCE_MS_MAX / 1000} seconds, so the turn may have been ended elsewhere.`,
      ),
    );
  }

  #checkRegularly() {
    this.#check();
    if (!this.#hasEnded) this.#cancelTimer = startTimer(CHECK_SECONDS, () => this.#checkRegularly());
  }
}
