// The values that a backend receives from streams, webhooks and queues.

/** @import { Event, Task, TaskInfo } from './types.js' */

const FEED_PREFIX = 'wrs.feed.';
const INFO_FIELDS = [
  'state',
  'attempts',
  'group',
  'due',
  'deadline',
  'worker',
  'startedAt',
  'finishedAt',
  'failedAt',
  'error',
  'stack',
  'reason',
  'result',
];
const CANCELLATION = Symbol('cancellation');
/** The worker needs to know whether a handler has read its signal. An own property survives `{ ...task }`. @type {PropertyDescriptor & ThisType<any>} */
const LAZY_SIGNAL = {
  enumerable: true,
  configurable: true,
  get() {
    return this[CANCELLATION].signal;
  },
  set(signal) {
    this[CANCELLATION] = { signal };
  },
};

/** @param {Event['kind']} kind @param {Partial<Event>} fields @returns {Event} */
export function createEvent(
  kind,
  {
    channel = null,
    cursor = null,
    data = '',
    time = null,
    user = null,
    name = null,
    source = null,
    lost = null,
    info = null,
    truncated = false,
  },
) {
  const json = () => JSON.parse(typeof data === 'string' ? data : new TextDecoder().decode(data));
  return { kind, channel, cursor, data, time, user, name, source, lost, info, truncated, json };
}

/** @param {any} message */
export function parseEvent({ type, data, channel = null, cursor, time, user = null, name = null, source = null }) {
  const fields = {
    channel,
    cursor,
    time,
    user,
    name,
    source,
    data: type === 'binary' ? Buffer.from(data, 'base64') : data,
  };
  // No client can publish under such a name.
  if (!name?.startsWith(FEED_PREFIX)) return createEvent('message', fields);
  const { lost = null, info = null } = JSON.parse(data);
  return createEvent(name.slice(FEED_PREFIX.length), { ...fields, lost, info });
}

/** @param {any} message @param {{ signal: AbortSignal }} cancellation @param {string | null} queue @param {string | null} worker */
export function parseTask(message, cancellation, queue = null, worker = null) {
  const task = /** @type {Task} */ (parseEvent(message));
  task.attempt = message.attempt;
  task.group = message.group ?? null;
  task.priority = message.priority ?? 0;
  task.queue = queue;
  task.worker = worker;
  task.traceparent = message.traceparent ?? null;
  task.tracestate = message.tracestate ?? null;
  Object.defineProperty(task, CANCELLATION, { value: cancellation, writable: true });
  return Object.defineProperty(task, 'cancelled', LAZY_SIGNAL);
}

/** @param {any} message */
export function parseTaskInfo(message) {
  const fields = Object.fromEntries(INFO_FIELDS.map((name) => [name, message[name] ?? null]));
  return /** @type {TaskInfo} */ ({
    ...parseEvent(message),
    ...fields,
    priority: message.priority ?? 0,
    isResultOmitted: Boolean(message.resultOmitted),
  });
}
