// Repeats a request while the page is visible.

import { isPermanent } from './api.js';

export const POLL_MS = 2000;

/**
 * Runs `load` now, and again each time that `interval` has passed since it finished. Returns a function that runs it at once,
 * which aborts a run in progress, so that an old response never replaces a newer one.
 * @param {AbortSignal} signal Stops polling.
 * @param {(signal: AbortSignal) => Promise<void>} load
 * @param {(error: unknown) => boolean | void} report Receives the error of each run, or null. Returns true to repeat a refused request.
 * @param {number | (() => number)} interval A function is called after each run. With `Infinity`, a run that has ended is repeated only on request.
 */
export function poll(signal, load, report, interval = POLL_MS) {
  let run = new AbortController();
  let timer = 0;
  let isDone = false;
  const stop = () => {
    run.abort();
    clearTimeout(timer);
  };
  const start = async () => {
    stop();
    isDone = false;
    if (signal.aborted || document.hidden) return;
    const own = run = new AbortController();
    const error = await load(own.signal).then(() => null, (error) => error);
    if (own.signal.aborted) return;
    const isRepeated = report(error) === true;
    const wait = typeof interval === 'function' ? interval() : interval;
    isDone = wait === Infinity;
    // Each repetition of a refused request would appear among the refusals.
    if (!isDone && !own.signal.aborted && (isRepeated || !isPermanent(error))) timer = setTimeout(start, wait);
  };
  signal.addEventListener('abort', stop);
  document.addEventListener('visibilitychange', () => isDone || start(), { signal });
  start();
  return start;
}
