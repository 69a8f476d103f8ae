// Checks the option `at` of a publish, a nack or a release.
import { inspect, types } from 'node:util';

// `Date.parse` alone would read a time without an offset as local time.
const RFC_3339 = /^\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)$/i;

/** Returns `at` as RFC 3339 text, or throws. @param {{ at?: Date | string | null, delay?: unknown }} options */
export function dueTime({ at, delay }) {
  if (at === undefined || at === null) return undefined;
  if (delay !== undefined && delay !== null) throw new TypeError('Pass either at or delay, not both.');
  if (types.isDate(at) && !Number.isNaN(at.getTime())) return at.toISOString();
  if (typeof at === 'string' && RFC_3339.test(at) && !Number.isNaN(Date.parse(at))) return at;
  throw new TypeError(`at must be a valid Date, or an RFC 3339 time with an offset. Found ${inspect(at)}.`);
}
