// Warns of the options that a method does not have. An error would break programs that pass them and work.
import { warn } from './http.js';

const KNOWN = {
  'new Relay': ['retryFor', 'fetch'],
  'new Nack': ['delay', 'at', 'dead'],
  'new Release': ['delay', 'at', 'pause'],
  publish: ['name', 'user', 'key', 'delay', 'at', 'group', 'replace', 'traceparent', 'tracestate'],
  stream: ['task', 'interval', 'lastAttempt'],
  closeStream: ['error'],
  history: ['since'],
  follow: ['since', 'stop'],
  followFeed: ['since', 'stop'],
  recheck: ['user', 'channel'],
  work: ['concurrency', 'lease', 'timeLimit', 'stopTimeout', 'results', 'stop'],
  result: ['timeout'],
  pause: [],
  resume: [],
  signToken: ['ttl', 'receive', 'send', 'info', 'claims'],
};

/** Where wrs has what these options do in other libraries. */
const ADVICE = new Map(
  Object.entries({
    jobId: 'To add a task only once, pass "key" to publish.',
    attempts: 'Set "queue.attempts" in the settings of the queue.',
    backoff: 'Set "queue.backoff" in the settings of the queue.',
    limiter: 'Set "queue.rate" in the settings of the queue.',
    rate: 'Set "queue.rate" in the settings of the queue.',
    removeOnComplete: 'Set "queue.keep" in the settings of the queue.',
    repeat: 'Call schedule(name, { queue, cron }).',
    for: 'To pause for a while, call pause(queue, seconds).',
    lockDuration: 'Pass "lease" to work, in seconds.',
    timeout: 'To limit an attempt, pass "timeLimit" to work, in seconds.',
    signal: 'Pass it as "stop" to work, follow or followFeed.',
    expiresIn: 'Pass "ttl" to signToken, in seconds.',
  }),
);

// A program that passes its data as options can have any number of names.
const REMEMBERED_WARNINGS_MAX = 1000;
/** @type {Set<string>} */
const warned = new Set();

/** @param {string} text */
function warnOnce(text) {
  if (warned.has(text)) return;
  if (warned.size >= REMEMBERED_WARNINGS_MAX) warned.clear();
  warned.add(text);
  warn(text);
}

/** @param {string} name @param {string[]} known */
function adviceOn(name, known) {
  const owners = Object.entries(KNOWN)
    .filter(([, names]) => /** @type {string[]} */ (names).includes(name))
    .map(([method]) => method);
  if (owners.length && !ADVICE.has(name)) return `It is an option of ${owners.join(', ')}.`;
  return ADVICE.get(name) ?? (known.length ? `Its options are ${known.join(', ')}.` : 'It has no options.');
}

/** Returns `options`. @template T @param {keyof typeof KNOWN} method @param {T} options */
export function checkOptions(method, options) {
  if (typeof options !== 'object') {
    warnOnce(`${method} ignores a ${typeof options} in the place of its options. Pass an object.`);
    return options;
  }
  /** @type {string[]} */
  const known = KNOWN[method];
  for (const name in options) {
    if (!known.includes(name) && options[name] !== undefined) {
      warnOnce(`${method} ignores the unknown option "${name}". ${adviceOn(name, known)}`);
    }
  }
  return options;
}
