// The events that applications see.

/** @import { Fields } from './internal.js' */

// The values of `readyState`.
export const CONNECTING = 0;
export const OPEN = 1;
export const CLOSING = 2;
export const ENDED = 3;

/** An event target that also calls handlers such as `onopen`. */
export class Emitter extends EventTarget {
  readyState = CONNECTING;

  /** @param {string[]} types Event types besides `open`, `error` and `close`. */
  constructor(...types) {
    super();
    for (const type of ['open', 'error', 'close', ...types]) {
      this.addEventListener(type, (event) => /** @type {any} */ (this)[`on${type}`]?.(event));
    }
  }
}

/** @param {string} type @param {Fields} [fields] */
export const createEvent = (type, fields) => Object.assign(new Event(type), fields);

/** @param {EventTarget} target @param {string} type @param {Fields} [fields] */
export const fire = (target, type, fields) => target.dispatchEvent(createEvent(type, fields));

/** Fires an event unless the target is closed, for example by the listener of an earlier event. @param {Emitter} target @param {string} type @param {Fields} [fields] */
export function fireUnlessClosed(target, type, fields) {
  if (target.readyState < CLOSING) fire(target, type, fields);
}

/** Fires `error` once the current call has returned, so that the application can add its listeners. @param {Emitter} target @param {Fields} fields */
export function fireErrorLater(target, fields) {
  setTimeout(fire, 0, target, 'error', fields);
}

/** Fires `open` if the target was connecting. @param {Emitter} target @param {Fields} [fields] */
export function markOpen(target, fields) {
  if (target.readyState !== CONNECTING) return;
  target.readyState = OPEN;
  fire(target, 'open', fields);
}

/**
 * @param {Fields} fields The message's `data` and `cursor`, and further properties of the event.
 * @param {string | null} [position] The cursor to resume from, in case the message has none.
 */
export function messageEvent({ data, cursor, ...fields }, position) {
  const event = new MessageEvent('message', { data, lastEventId: cursor || position || '' });
  const json = () => JSON.parse(typeof data === 'string' ? data : new TextDecoder().decode(data));
  return Object.assign(event, fields, { cursor: cursor || null, json });
}
