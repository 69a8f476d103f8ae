// Simulated time. Importing this module replaces the timers of the process.
//
// Time jumps to the next timer whenever no request to the server is in flight. A timeout therefore costs nothing, and a busy machine causes none.

import { syncBuiltinESMExports } from 'node:module';
import timerPromises from 'node:timers/promises';

const SERVER_MS_MAX = 60_000;

const real = { setTimeout, clearTimeout, now: Date.now };
const timers = new Set();
const requests = new Set();
let now = 0;
let dateOffset = real.now();

/** Stops the time until the returned function is called. */
export function holdTime() {
  const { promise: request, resolve: release } = Promise.withResolvers();
  requests.add(request);
  const late = real.setTimeout(() => { throw new Error('The server does not respond.'); }, SERVER_MS_MAX);
  return () => {
    real.clearTimeout(late);
    requests.delete(request);
    release();
  };
}

/**
 * Runs the timers until `work` has settled, and discards the remaining ones.
 * With `overlaps`, timers of the same instant do not wait for each other's requests. That is faster, but their order is no longer fixed.
 */
export async function simulate(work, { overlaps = false } = {}) {
  dateOffset = real.now() - now;
  let hasSettled = false;
  const result = work().finally(() => { hasSettled = true; });
  result.catch(() => {});
  while (!hasSettled) {
    await timerPromises.setImmediate();
    await timerPromises.setImmediate();
    if (requests.size) await Promise.all(requests);
    else if (timers.size && overlaps) await fireInstant();
    else if (timers.size) fireNext();
  }
  timers.clear();
  return result;
}

async function fireInstant() {
  now = Math.min(...[...timers].map(({ at }) => at));
  for (const timer of [...timers].filter(({ at }) => at === now)) {
    if (timers.delete(timer)) timer.run();
    // As in Node.js, all microtasks run between two timers.
    await new Promise((resolve) => { globalThis.queueMicrotask(() => process.nextTick(resolve)); });
  }
}

function fireNext() {
  const next = [...timers].reduce((first, timer) => (timer.at < first.at ? timer : first));
  timers.delete(next);
  now = next.at;
  next.run();
}

performance.now = () => now;
Date.now = () => dateOffset + now;
globalThis.clearTimeout = (timer) => { timers.delete(timer); };
globalThis.setTimeout = (callback, delay, ...args) => {
  const timer = { at: now + Math.max(1, Math.ceil(delay || 0)), run: () => callback(...args), unref: () => timer };
  timers.add(timer);
  return timer;
};
timerPromises.setTimeout = (delay, value, { signal } = {}) => new Promise((resolve, reject) => {
  signal?.throwIfAborted();
  const timer = setTimeout(resolve, delay, value);
  signal?.addEventListener('abort', () => reject(clearTimeout(timer) ?? signal.reason), { once: true });
});
Object.getPrototypeOf(timerPromises.scheduler).wait = (delay, options) => timerPromises.setTimeout(delay, undefined, options);
syncBuiltinESMExports();

export const sleep = (seconds) => timerPromises.setTimeout(seconds * 1000);

/** Returns whether `condition` holds within `seconds`. */
export async function within(seconds, condition) {
  const deadline = now + seconds * 1000;
  while (!condition() && now < deadline) await sleep(0.5);
  return condition();
}
