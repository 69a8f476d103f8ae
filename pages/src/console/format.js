// Formats numbers, sizes and times for display.

const COMPACT = new Intl.NumberFormat('en', { maximumFractionDigits: 1, notation: 'compact' });
const EXACT = new Intl.NumberFormat('en');
const CLOCK = new Intl.DateTimeFormat('en', { timeStyle: 'medium', hourCycle: 'h23' });
const DATE = new Intl.DateTimeFormat('en', { dateStyle: 'medium', timeStyle: 'short', hourCycle: 'h23' });
const TIMESTAMP = new Intl.DateTimeFormat('en', { dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' });
const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
/** @type {[string, number][]} */
const TIME_UNITS = [['d', 86400000], ['h', 3600000], ['min', 60000]];

/** Stands for a value that is unknown or does not apply. */
export const NONE = '–';

/** @param {number} value */
export const compact = (value) => COMPACT.format(value);

/** @param {number | null | undefined} value */
export const exact = (value) => typeof value === 'number' ? EXACT.format(value) : NONE;

/** @param {number} millis Since the Unix epoch. */
export const clock = (millis) => CLOCK.format(millis);

/** @param {number} millis Since the Unix epoch. */
export const date = (millis) => DATE.format(millis);

/** @param {number} millis Since the Unix epoch. The result has seconds, so that the moment can be found in a log. */
export const timestamp = (millis) => TIMESTAMP.format(millis);

/**
 * @param {string} text
 * @param {number} length
 */
export const truncated = (text, length) => text.length > length ? `${text.slice(0, length)}…` : text;

const QUOTED = /^".*"$/s;

/** @param {string} name Gets quotes if it has spaces around it, because "pat " is another user than "pat". */
export const quoted = (name) => name !== name.trim() || QUOTED.test(name) ? `"${name}"` : name;

/** @param {string} text The reverse of `quoted`. Pasted names often have spaces around them, which count only within quotes. */
export const unquoted = (text) => QUOTED.test(text.trim()) ? text.trim().slice(1, -1) : text.trim();

/**
 * @param {number} count
 * @param {string} noun
 */
export const counted = (count, noun) => `${exact(count)} ${noun}${count === 1 ? '' : 's'}`;

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(BYTE_UNITS.length - 1, Math.floor(Math.log2(Math.max(1, count)) / 10));
  return `${exact(Number((count / 1024 ** power).toFixed(power ? 1 : 0)))} ${BYTE_UNITS[power]}`;
}

/** @param {number} millis */
export function duration(millis) {
  // Almost a day is shown as 1 d, not as 24 h.
  const [unit, size] = TIME_UNITS.find(([, size]) => millis >= size * 0.98) ?? ['s', 1000];
  // Whole units would show 36 hours as 1 d or 2 d.
  const steps = size > 1000 && millis < 10 * size ? 10 : 1;
  return `${Math.max(0, Math.round(millis / size * steps) / steps)} ${unit}`;
}
