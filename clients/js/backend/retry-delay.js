// Reads the `delay` of a `Nack` or a `Release`. clients/retry-delays.json has the cases, which the Python package shares.
import { toSeconds } from './values.js';

// The server's limit.
export const SECONDS_MAX = 366 * 86400;
// `Date.parse` alone would accept almost any text with a digit.
const HTTP_DATE = /^[A-Z][a-z]{2,8},? .+ \d\d:\d\d:\d\d (?:GMT|UTC|[+-]\d{4}|(\d{4}))$/;
const WITH_OFFSET = /:\d\d(\.\d+)? ?(Z|[+-][\d:]+)$/i;

/** @param {string} text A duration, or the value of a `Retry-After` header. */
function parseText(text) {
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text);
  const date = HTTP_DATE.exec(text);
  // The format that ends with the year has no time zone.
  return date ? (Date.parse(date[1] ? `${text} GMT` : text) - Date.now()) / 1000 : toSeconds('delay', text);
}

/** Text and numbers may come from a provider's response, so only the worker judges them. @param {string} name @param {unknown} value */
export const toRetryDelay = (name, value) =>
  typeof value === 'string' || typeof value === 'number' ? value : toSeconds(name, value);

/** Returns seconds within the server's range, `undefined` without a delay, or `NaN` for an unusable one. @param {unknown} delay */
export function retryDelay(delay) {
  if (delay === undefined || delay === null) return undefined;
  try {
    const seconds = typeof delay === 'string' ? parseText(delay.trim()) : toSeconds('delay', delay);
    return Math.min(Math.max(seconds, 0), SECONDS_MAX);
  } catch {
    return NaN;
  }
}

/** Whether a time is certainly beyond the server's range. @param {string} [at] */
export const isTooLate = (at = '') => WITH_OFFSET.test(at) && Date.parse(at) - Date.now() > SECONDS_MAX * 1000;
