// Samples `/metrics` and keeps the last minutes, for the home page and the charts.

import { requestText } from './api.js';
import { poll } from './poll.js';
import { Samples } from './samples.js';
import { lacksTokenForMetrics } from './session.js';

export const nodeSamples = new Samples();
/** @type {unknown} */
let failure = null;
const updates = new EventTarget();

/**
 * Parses the Prometheus text format, and sums each metric over its labels.
 * @param {string} text
 */
function parse(text) {
  /** @type {Map<string, number>} */
  const sums = new Map();
  for (const line of text.split('\n')) {
    const sample = /^([a-zA-Z_:][\w:]*)(?:\{.*\})? ([^ ]+)/.exec(line);
    if (sample) sums.set(sample[1], (sums.get(sample[1]) ?? 0) + Number(sample[2]));
  }
  return sums;
}

/** @param {AbortSignal} signal Stops sampling. */
export function startSampling(signal) {
  nodeSamples.clear();
  failure = null;
  // The request would appear among the refusals.
  if (lacksTokenForMetrics()) return;
  poll(signal, async (signal) => {
    nodeSamples.add(parse(await requestText('metrics', { signal })));
  }, (error) => {
    failure = error;
    updates.dispatchEvent(new Event('sample'));
  });
}

/**
 * Calls `listener` now and after each attempt to sample, with its error or null.
 * @param {AbortSignal} signal
 * @param {(error: unknown) => void} listener
 */
export function onSample(signal, listener) {
  updates.addEventListener('sample', () => listener(failure), { signal });
  listener(failure);
}

export const lastSampleTime = () => nodeSamples.lastTime();

/** @param {string} metric */
export const latest = (metric) => nodeSamples.series(metric).at(-1)?.value;
