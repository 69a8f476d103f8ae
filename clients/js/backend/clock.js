// Real time, also in an application's tests with fake timers.
//
// Retries, leases and heartbeats must keep pace with the server, whose clock is real. Test runners replace the global timers, the exports
// of `node:timers` and `scheduler.wait`. They can do that before this module loads, so keeping references to those would not help.
import { performance } from 'node:perf_hooks';
import { scheduler } from 'node:timers/promises';

// The real timer of a `TimerGroup` outlives its last timer by at most twice this time.
const LINGER_SECONDS = 0.015;
// Node.js fires a timer of more than 24 days at once.
const ALARM_SECONDS_MAX = 86_400;

/** The methods of the scheduler's class are never replaced. In other runtimes, the scheduler can be a plain object. @type {typeof scheduler} */
const original = 'wait' in Object.getPrototypeOf(scheduler) ? Object.getPrototypeOf(scheduler) : scheduler;

/** @param {number} seconds @param {AbortSignal} [signal] @param {boolean} [ref] Whether it keeps the process alive. */
const wait = (seconds, signal, ref = true) =>
  original.wait.call(scheduler, Math.ceil(seconds * 1000), /** @type {object} */ ({ signal, ref }));

/** Monotonic milliseconds. */
export const now = () => performance.now();

/** Resolves after the I/O callbacks of this iteration of the event loop. */
export const endOfIteration = () => original.yield.call(scheduler);

/** The `setImmediate` that was last checked. @type {{ setImmediate?: unknown, isFake: boolean }} */
let checked = { isFake: false };

/** Whether a test runner has replaced `setImmediate`. A wrapper, as of a tracer, still returns the handle of Node.js. */
export function isImmediateFake() {
  if (setImmediate !== checked.setImmediate) {
    const handle = setImmediate(() => {});
    checked = { setImmediate, isFake: !('_onImmediate' in Object(handle)) };
    clearImmediate(handle);
  }
  return checked.isFake;
}

/** Ends early if `signal` is aborted. @param {number} seconds @param {AbortSignal} [signal] */
export const sleep = (seconds, signal) => wait(seconds, signal).catch(() => {});

/** Calls `callback` after `seconds`. Returns a function that cancels the call. @param {number} seconds @param {() => void} callback */
export function startTimer(seconds, callback, { ref = true } = {}) {
  const controller = new AbortController();
  wait(seconds, controller.signal, ref).then(callback, () => {});
  // The default reason is an exception, whose stack trace is slow to build.
  return () => controller.abort(null);
}

/**
 * Timers that are nearly always cancelled, such as timeouts. They share one real timer, because cancelling that creates an exception.
 * A pending timer keeps the process alive, until `unref`.
 */
export class TimerGroup {
  /** @type {Set<{ due: number, callback: () => void }>} */
  #timers = new Set();
  /** When the real timer fires. No timer is due earlier. */
  #alarmDue = Infinity;
  #cancelAlarm = () => {};
  #isLingering = false;
  #wasUsed = false;
  #ref = true;

  /** Calls `callback` after `seconds`. Returns a function that cancels the call. @param {number} seconds @param {() => void} callback */
  start(seconds, callback) {
    const timer = { due: now() + seconds * 1000, callback };
    this.#timers.add(timer);
    this.#wasUsed = true;
    this.#ringBy(timer.due);
    return () => {
      if (this.#timers.delete(timer) && !this.#timers.size && !this.#isLingering) this.#linger();
    };
  }

  /** Lets the process exit although timers are pending. */
  unref() {
    const due = this.#alarmDue;
    this.#ref = false;
    this.#alarmDue = Infinity;
    this.#ringBy(due);
  }

  /** @param {number} due */
  #ringBy(due) {
    if (due >= this.#alarmDue) return;
    this.#cancelAlarm();
    this.#alarmDue = due;
    const seconds = Math.min(Math.max(0, due - now()) / 1000, ALARM_SECONDS_MAX);
    this.#cancelAlarm = startTimer(seconds, () => this.#ring(), { ref: this.#ref });
  }

  #ring() {
    const time = now();
    let next = Infinity;
    for (const timer of this.#timers) {
      if (timer.due > time) {
        next = Math.min(next, timer.due);
      } else {
        this.#timers.delete(timer);
        timer.callback();
      }
    }
    this.#alarmDue = Infinity;
    this.#ringBy(next);
  }

  /** Cancels the real timer once no timer has been started for a moment, so that the process can exit. */
  async #linger() {
    this.#isLingering = true;
    do {
      this.#wasUsed = false;
      await wait(LINGER_SECONDS);
    } while (this.#wasUsed && !this.#timers.size);
    this.#isLingering = false;
    if (this.#timers.size) return;
    this.#cancelAlarm();
    this.#alarmDue = Infinity;
  }
}
