// The values that a backend receives from streams, webhooks and queues.

/** @import { Event, Task } from './types.js' */

const FEED_PREFIX = 'wrs.feed.';

/** @param {Event['kind']} kind @param {Partial<Event>} fields @returns {Event} */
export function createEvent(kind, fields) {
  const event = { kind, channel: null, cursor: null, data: '', time: null, user: null, name: null, source: null, lost: null, info: null, truncated: false, ...fields };
  return { ...event, json: () => JSON.parse(typeof event.data === 'string' ? event.data : new TextDecoder().decode(event.data)) };
}

/** @param {any} message */
export function parseEvent({ type, data, channel = null, cursor, time, user = null, name = null, source = null }) {
  const fields = { channel, cursor, time, user, name, source, data: type === 'binary' ? Buffer.from(data, 'base64') : data };
  // No client can publish under such a name.
  if (!name?.startsWith(FEED_PREFIX)) return createEvent('message', fields);
  const { lost = null, info = null } = JSON.parse(data);
  return createEvent(name.slice(FEED_PREFIX.length), { ...fields, lost, info });
}

/** @param {any} message @param {AbortSignal} cancelled @param {string | null} queue @returns {Task} */
export function parseTask(message, cancelled, queue = null) {
  return { ...parseEvent(message), attempt: message.attempt, group: message.group ?? null, queue, cancelled };
}
