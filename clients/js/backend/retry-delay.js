// Reads the `delay` of a `Nack` or a `Release`. clients/retry-delays.json has the cases, which the Python package shares.

// The server's limit.
const SECONDS_MAX = 366 * 86400;
// `Date.parse` alone would accept almost any text with a digit.
const HTTP_DATE = /^[A-Z][a-z]{2,8},? .+ \d\d:\d\d:\d\d (?:GMT|UTC|[+-]\d{4}|(\d{4}))$/;

/** @param {string} text The value of a `Retry-After` header. */
function parseRetryAfter(text) {
  if (/^\d+(\.\d+)?$/.test(text)) return Number(text);
  const date = HTTP_DATE.exec(text);
  // The format that ends with the year has no time zone.
  return date ? (Date.parse(date[1] ? `${text} GMT` : text) - Date.now()) / 1000 : NaN;
}

/** Returns seconds within the server's range, `undefined` without a delay, or `NaN` for an unusable one. @param {unknown} delay */
export function retryDelay(delay) {
  if (delay === undefined || delay === null) return undefined;
  const seconds = typeof delay === 'string' ? parseRetryAfter(delay.trim()) : delay;
  return typeof seconds === 'number' ? Math.min(Math.max(seconds, 0), SECONDS_MAX) : NaN;
}
