// Throws for the rows that a server refuses under every configuration, because its own refusal would come after the commit.
//
// clients/outbox-rows.json has the cases, which the server and the Python package share.
import { segment } from '../src/segments.js';
import { checkName } from './http.js';
import { BadName } from './responses.js';

const CHARACTERS = 'the characters A-Z a-z 0-9 _ - . @ | = + ~ and colons. Use segment() for any other text.';
const RFC_3339 = /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d)(?::\d\d(?:[.,]\d+)?)? *(?:Z|([+-]\d\d)(?::?(\d\d))?)/i;
// RFC 2822, and the rarer forms of ISO 8601. The server judges them.
const OTHER_TIME = /\d\d \d\d:\d\d(:\d\d)? +[A-Z+-]|\d[T ]\d[\d:.,]*[Z+-]/i;
const WAIT_MS_MAX = 366 * 86_400_000;
const OPTIONS_BYTES_MAX = 4096;

const isPlain = (/** @type {string} */ character) => character < '\x80' && segment(character) === character;

/** Whether it consists of colons and of what `segment` writes. @param {string} text @param {number} lengthMax */
function isName(text, lengthMax) {
  if (!text || text.length > lengthMax) return false;
  const rest = text.replace(/!([0-9A-F]{2})/g, (_, hex) =>
    isPlain(String.fromCharCode(parseInt(hex, 16))) ? '!' : '',
  );
  return [...rest.replaceAll(':', '')].every(isPlain);
}

/** @param {string} text */
function isChannelId(text) {
  const half = `[0-9a-f]{${text.length >> 1}}`;
  return text.length >= 2 && text.length <= 33 && new RegExp(`^${half}[-_]?${half}$`, 'i').test(text);
}

/** @param {unknown} channel */
export function checkChannel(channel, { mayBeId = true } = {}) {
  const text = checkName(channel);
  if ((/^[^:]+(:[^:]+){1,7}$/.test(text) && isName(text, 200)) || (mayBeId && isChannelId(text))) return text;
  throw new BadName(`A channel name must have 2 to 8 segments, as in "room:42", and at most 200 of ${CHARACTERS}`);
}

/** Some drivers would cut or replace such a text without an error. @param {string} name @param {string} text */
export function checkStorable(name, text, advice = '') {
  if (text.includes('\0') || !text.isWellFormed()) {
    throw new TypeError(`${name} has a NUL or half of a surrogate pair, which PostgreSQL cannot store.${advice}`);
  }
}

/** @param {string} text */
function mayBeDueTime(text) {
  const found = RFC_3339.exec(text);
  if (!found) return OTHER_TIME.test(text);
  const [, day, clock, hours = '+00', minutes = '00'] = found;
  const minute = Date.parse(`${day}T${clock}${hours}:${minutes}`);
  // `Date` takes February 30 for a day in March.
  const isDay = new Date(day).getUTCDate() === Number(day.slice(-2));
  return isDay && minute >= Date.UTC(2000, 0) && minute <= Date.now() + WAIT_MS_MAX;
}

/** Takes the fields of a message, whose types are right. @param {Record<string, any>} options */
export function checkOptions(options) {
  const given = Object.entries(options).filter(([, value]) => value !== undefined);
  for (const [option, value] of given) checkStorable(option, String(value));
  const { name, user, key = '', group, replace, priority = 0, delay = '0', at } = options;
  if (group !== undefined && !isName(group, 200)) throw new TypeError(`group must have 1 to 200 of ${CHARACTERS}`);
  if (name !== undefined && !isName(name, 100)) throw new TypeError(`name must have 1 to 100 of ${CHARACTERS}`);
  if (/^(open$|error$|wrs\.)/.test(name ?? '')) {
    throw new TypeError('name must not be "open" or "error", or start with "wrs.".');
  }
  if (user !== undefined && !(/^\P{Cc}+$/u.test(user) && Buffer.byteLength(user) <= 255)) {
    throw new TypeError('user must have 1 to 255 bytes and no control characters.');
  }
  if (!/^\p{ASCII}{0,128}$/u.test(key)) throw new TypeError('key must have at most 128 ASCII characters.');
  if (replace && group === undefined) throw new TypeError('replace needs a group, whose last task it replaces.');
  if (Math.abs(priority) > 100) throw new RangeError('priority must be from -100 to 100.');
  if (parseFloat(delay) < 0 || parseFloat(delay) > WAIT_MS_MAX) {
    throw new RangeError('delay must be from 0 to 366 days.');
  }
  if (at !== undefined && !mayBeDueTime(at)) {
    throw new RangeError('at must be a time with an offset, in the year 2000 or later, and at most 366 days ahead.');
  }
  // PostgreSQL writes a space after each colon and comma.
  if (Buffer.byteLength(JSON.stringify(options)) + 2 * given.length - 1 > OPTIONS_BYTES_MAX) {
    throw new RangeError(`The options exceed ${OPTIONS_BYTES_MAX} bytes.`);
  }
}
