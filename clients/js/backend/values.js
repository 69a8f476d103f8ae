// One function for each kind of value that the calls take. Each returns the value in one form, or throws an error that names the option.
//
// None coerces an object, because `valueOf` and `toString` hide its unit. They avoid `instanceof`, which fails across the contexts of Jest.
// clients/arguments.json has the cases, which the Python package shares.
import { types } from 'node:util';
import { kindOf } from '../src/json.js';

/** @type {[RegExp, number][]} */
const UNITS = [
  [/^(w|wks?|weeks?)$/i, 604_800],
  [/^(d|days?)$/i, 86_400],
  [/^(h|hrs?|hours?)$/i, 3600],
  [/^(m|mins?|minutes?)$/i, 60],
  [/^(s|secs?|seconds?)$/i, 1],
  [/^(ms|msecs?|millis?|milliseconds?)$/i, 0.001],
];
const PARTS = /(\d+(?:\.\d+)?) *([a-z]+)(?:,? +)?/giy;
const ISO_8601 = /^P(?=.)((?:\d+W)?(?:\d+D)?)(?:T(?=.)((?:\d+H)?(?:\d+M)?(?:\d+(?:\.\d+)?S)?))?$/i;

/** Does not show a string or the content of an object, which may be a secret. @param {any} value */
function describe(value) {
  if (typeof value === 'string') return 'a string';
  if (Object(value) !== value) return String(value);
  return kindOf(value) === 'Object' ? (Object.getPrototypeOf(value)?.constructor?.name ?? 'Object') : kindOf(value);
}

/** @param {string} name @param {string} expected @param {unknown} value */
export const refusal = (name, expected, value) =>
  new TypeError(`${name} must be ${expected}. Found ${describe(value)}.`);

/** Whether it is an object literal or has no prototype, and is therefore no instance of a class. @param {unknown} value @returns {value is Record<string, any>} */
export function isPlainObject(value) {
  if (kindOf(value) !== 'Object') return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** Returns `NaN` unless each number has a unit of a fixed length. @param {string} text */
function parseDuration(text) {
  const iso = ISO_8601.exec(text);
  const rest = iso ? `${iso[1]}${iso[2] ?? ''}`.toLowerCase() : text;
  let [seconds, length] = [0, 0];
  for (const [part, number, unit] of rest.matchAll(PARTS)) {
    // Other programs read a capital M as months.
    seconds += Number(number) * ((unit !== 'M' && UNITS.find(([names]) => names.test(unit))?.[1]) || NaN);
    length += part.length;
  }
  return length && length === rest.length ? seconds : NaN;
}

/** A duration in seconds, which can be negative or infinite. @param {string} name @param {any} value @returns {number} */
export function toSeconds(name, value) {
  if (typeof value === 'number' && !Number.isNaN(value)) return value;
  if (typeof value === 'string') {
    const seconds = parseDuration(value.trim());
    if (!Number.isNaN(seconds)) return seconds;
    throw new TypeError(
      `${name} must be a number of seconds, or text with a unit from "ms" to "w", such as "10m". Found ${JSON.stringify(value.slice(0, 40))}.`,
    );
  }
  if (kindOf(value) !== 'Temporal.Duration') {
    throw refusal(name, 'a number of seconds, text with a unit such as "10m", or a Temporal.Duration', value);
  }
  if (value.years || value.months) {
    throw new RangeError(`${name} must be a duration in days, because months and years vary in length.`);
  }
  // Temporal counts weeks only from a given date.
  return value.with({ weeks: 0, days: value.weeks * 7 + value.days }).total('seconds');
}

/** A duration that goes into a request or a token. @param {string} name @param {unknown} value */
export function toFiniteSeconds(name, value) {
  const seconds = toSeconds(name, value);
  if (!Number.isFinite(seconds)) throw new RangeError(`${name} must be finite.`);
  return seconds;
}

/** A time as text. The server judges a text that the caller has written. @param {string} name @param {any} value @returns {string} */
export function toTime(name, value) {
  if (typeof value === 'string' && value) return value;
  if (types.isDate(value) && !Number.isNaN(value.getTime())) return value.toISOString();
  if (kindOf(value) === 'Temporal.Instant') return value.toString();
  if (kindOf(value) === 'Temporal.ZonedDateTime') return value.toInstant().toString();
  throw refusal(name, 'a valid Date, a Temporal.Instant or ZonedDateTime, or text with an offset', value);
}

/** A larger number than a safe integer may already be another id. @param {string} name @param {unknown} value */
export function toId(name, value) {
  if (typeof value === 'string' || typeof value === 'bigint' || Number.isSafeInteger(value)) return String(value);
  throw refusal(name, 'a string or an integer', value);
}

/** @param {string} name @param {unknown} value */
export function toText(name, value) {
  if (typeof value === 'string') return value;
  throw refusal(name, 'a string', value);
}

/** Whether it is a collection of single values, such as an array or a `Set`. @param {any} value @returns {value is Iterable<unknown>} */
export const isList = (value) =>
  typeof value === 'object' && Boolean(value?.[Symbol.iterator]) && !types.isMap(value) && !ArrayBuffer.isView(value);

/** @param {string} name @param {unknown} value */
export function toList(name, value) {
  if (!isList(value)) throw refusal(name, 'a list of strings', value);
  return Array.from(value, (item) => toText(`Each item of ${name}`, item));
}

/** @param {string} name @param {unknown} value */
export function toFlag(name, value) {
  if (typeof value === 'boolean') return value;
  throw refusal(name, 'true or false', value);
}

/** What a release pauses: nothing, the whole queue, or the group of its task. @param {string} name @param {unknown} value */
export function toPause(name, value) {
  if (typeof value === 'boolean' || value === 'group') return value;
  throw refusal(name, 'true, false or "group"', value);
}

/** @param {string} name @param {any} value @returns {number} */
export function toInteger(name, value) {
  if (Number.isSafeInteger(value)) return value;
  throw refusal(name, 'a whole number', value);
}

/** @param {string} name @param {any} value @returns {number} */
export function toCount(name, value) {
  if (toInteger(name, value) < 1) throw new RangeError(`${name} must be at least 1.`);
  return value;
}

/** @param {string} name @param {unknown} value */
export function toFields(name, value) {
  if (isPlainObject(value)) return value;
  throw refusal(name, 'a plain object', value);
}

/** @param {string} name @param {unknown} value */
export function toFunction(name, value) {
  if (typeof value === 'function') return /** @type {(...parameters: any[]) => any} */ (value);
  throw refusal(name, 'a function', value);
}

/** @param {string} name @param {any} value @returns {AbortSignal} */
export function toSignal(name, value) {
  if (typeof value?.aborted === 'boolean') return value;
  throw refusal(name, 'an AbortSignal, such as controller.signal', value);
}

/** It must not read `cancelled`, which the worker would notice. @param {string} name @param {any} value @returns {import('./types.js').Task} */
export function toTask(name, value) {
  if ('cancelled' in Object(value)) return value;
  throw refusal(name, 'a task of wrs. For a job of another queue, pass lastAttempt', value);
}

/** @param {string} name @param {any} value @returns {string} */
export const toUrl = (name, value) => (kindOf(value) === 'URL' ? value.href : toText(name, value));

/** @template T @param {(name: string, value: unknown) => T} convert @returns {(name: string, value: unknown) => T | undefined} */
export const optional = (convert) => (name, value) =>
  value === undefined || value === null ? undefined : convert(name, value);
