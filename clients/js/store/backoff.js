// The delay before a view loads or subscribes again.

// The longest delay starts at RETRY_MS and doubles with each failure, up to RETRY_MS_MAX.
const RETRY_MS = 1_000;
export const RETRY_MS_MAX = 30_000;

/** The delay is random, so that the pages of a failed backend do not all return at once. @param {number} earlierFailures */
export const retryDelay = (earlierFailures) =>
  (Math.min(RETRY_MS_MAX, RETRY_MS * 2 ** earlierFailures) * (1 + Math.random())) / 2;
