// The options of each call, with the kind of their values.
import { toRetryDelay } from './retry-delay.js';
import {
  isPlainObject,
  optional,
  refusal,
  toCount,
  toFields,
  toFiniteSeconds,
  toFlag,
  toFunction,
  toId,
  toInteger,
  toList,
  toPause,
  toSeconds,
  toSignal,
  toTask,
  toText,
  toTime,
} from './values.js';

// These take `null` for a missing value. An option with a default does not, because `ttl: null` could also mean "never".
const text = optional(toText);
const id = optional(toId);
const flag = optional(toFlag);
const time = optional(toTime);
const seconds = optional(toSeconds);
const finiteSeconds = optional(toFiniteSeconds);
const signal = optional(toSignal);
const retryDelay = optional(toRetryDelay);
const json = (/** @type {string} */ _, /** @type {unknown} */ value) => value;

const OPTIONS = {
  'new Relay': { retryFor: toSeconds, fetch: optional(toFunction) },
  'new Nack': { delay: retryDelay, at: time, dead: flag, cause: json },
  'new Release': { delay: retryDelay, at: time, pause: optional(toPause), cause: json },
  publish: {
    name: text,
    user: id,
    key: id,
    delay: finiteSeconds,
    at: time,
    group: id,
    replace: flag,
    priority: optional(toInteger),
    traceparent: text,
    tracestate: text,
  },
  stream: { task: optional(toTask), interval: seconds, lastAttempt: flag },
  closeStream: { error: json },
  history: { since: toId },
  follow: { since: optional(toId), stop: signal },
  createFeed: { events: toList },
  followFeed: { since: toId, stop: signal },
  recheck: { user: id, channel: text },
  outboxRecheck: { user: id },
  work: {
    concurrency: toCount,
    lease: finiteSeconds,
    timeLimit: seconds,
    stopTimeout: seconds,
    results: flag,
    stop: signal,
  },
  result: { timeout: seconds },
  groups: { limit: optional(toCount), group: toId, paused: flag },
  pause: { group: toId },
  resume: { group: toId },
  drain: { delayed: toFlag },
  schedule: { timezone: text, data: json },
  // A token without a list gets all that the rules allow, so `null` must not drop one.
  signToken: { ttl: toFiniteSeconds, receive: toList, send: toList, info: json, claims: optional(toFields) },
};

/** @typedef {keyof typeof OPTIONS} Call */
/** @template {Call} C @typedef {{ [Name in keyof (typeof OPTIONS)[C]]?: (typeof OPTIONS)[C][Name] extends (...parameters: any[]) => infer T ? T : never }} Options */

/** Where wrs has what these options do in other libraries. */
const ADVICE = new Map(
  Object.entries({
    jobId: 'To add a task only once, pass "key" to publish.',
    startAfter: 'Pass "at" or "delay" to publish.',
    attempts: 'Set "queue.attempts" in the settings of the queue.',
    backoff: 'Set "queue.backoff" in the settings of the queue.',
    limiter: 'Set "queue.rate" in the settings of the queue.',
    rate: 'Set "queue.rate" in the settings of the queue.',
    removeOnComplete: 'Set "queue.keep" in the settings of the queue.',
    repeat: 'Call schedule(name, queue, cron).',
    for: 'To pause for a while, call pause(queue, seconds).',
    lockDuration: 'Pass "lease" to work, in seconds.',
    timeout: 'To limit an attempt, pass "timeLimit" to work, in seconds.',
    signal: 'Pass it as "stop" to work, follow or followFeed.',
    expiresIn: 'Pass "ttl" to signToken, in seconds.',
  }),
);

/** @param {string} name @param {string[]} known */
function adviceOn(name, known) {
  const owners = Object.entries(OPTIONS)
    .filter(([, kinds]) => Object.hasOwn(kinds, name))
    .map(([method]) => method);
  if (owners.length && !ADVICE.has(name)) return `It is an option of ${owners.join(', ')}.`;
  return ADVICE.get(name) ?? `Its options are ${known.join(', ')}.`;
}

/**
 * Returns the converted options, or throws. An unknown name throws even if its value is `undefined`, so that the first call shows a mistake.
 * @template {Call} C @param {C} call @param {unknown} options @returns {Options<C>}
 */
export function readOptions(call, options) {
  /** @type {Record<string, (name: string, value: unknown) => unknown>} */
  const kinds = OPTIONS[call];
  if (!isPlainObject(options)) {
    throw refusal(`The options of ${call}`, `a plain object, as in { ${Object.keys(kinds).join(', ')} }`, options);
  }
  /** @type {Record<string, any>} */
  const read = {};
  for (const [name, value] of Object.entries(options)) {
    if (Object.hasOwn(kinds, name)) {
      read[name] = value === undefined ? value : kinds[name](name, value);
    } else if (call === 'createFeed' || call === 'schedule') {
      // The server judges the other settings of a channel or a schedule, and takes back what it has listed.
      read[name] = value;
    } else {
      throw new TypeError(`${call} has no option "${name}". ${adviceOn(name, Object.keys(kinds))}`);
    }
  }
  if (read.at !== undefined && read.delay !== undefined) throw new TypeError('Pass either at or delay, not both.');
  return /** @type {Options<C>} */ (read);
}
