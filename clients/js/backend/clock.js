// Real time, also in an application's tests with fake timers.
//
// Retries, leases and heartbeats must keep pace with the server, whose clock is real. Test runners replace the global timers, the exports
// of `node:timers` and `scheduler.wait`. They can do that before this module loads, so keeping references to those would not help.
import { performance } from 'node:perf_hooks';
import { scheduler } from 'node:timers/promises';

/** The methods of the scheduler's class are never replaced. In other runtimes, the scheduler can be a plain object. @type {typeof scheduler} */
const original = 'wait' in Object.getPrototypeOf(scheduler) ? Object.getPrototypeOf(scheduler) : scheduler;

/** @param {number} seconds @param {AbortSignal} [signal] */
const wait = (seconds, signal) => original.wait.call(scheduler, Math.ceil(seconds * 1000), { signal });

/** Monotonic milliseconds. */
export const now = () => performance.now();

/** Resolves after the I/O callbacks of this iteration of the event loop. */
export const endOfIteration = () => original.yield.call(scheduler);

/** Ends early if `signal` is aborted. @param {number} seconds @param {AbortSignal} [signal] */
export const sleep = (seconds, signal) => wait(seconds, signal).catch(() => {});

/** Calls `callback` after `seconds`. Returns a function that cancels the call. @param {number} seconds @param {() => void} callback */
export function startTimer(seconds, callback) {
  const controller = new AbortController();
  wait(seconds, controller.signal).then(callback, () => {});
  // The default reason is an exception, whose stack trace is slow to build.
  return () => controller.abort(null);
}
