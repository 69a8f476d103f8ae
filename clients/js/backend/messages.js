// Turns the arguments of `publish` and `publishMany` into messages for the batcher.
import { encodeMessage } from './batcher.js';
import { RelayError, checkName, duration } from './http.js';
import { readOptions } from './options.js';
import { payload } from './payload.js';
import { isList, isPlainObject, refusal } from './values.js';

/** @import { Message } from './batcher.js' */
/** @import { Options } from './options.js' */
/** @import { Span } from './tracing.js' */
/** @typedef {{ channel: string, content: ReturnType<typeof payload>, options: Options<'publish'> }} Item */

/**
 * Returns a promise only for a `Blob`.
 * @param {Item['content']} content @param {Options<'publish'>} options @param {Span} [span] @returns {Message | Promise<Message>}
 */
export function toMessage(content, options, span) {
  if ('then' in content) return content.then((ready) => toMessage(ready, options, span));
  const { name, user, key, delay, at, group, replace, traceparent, tracestate } = options;
  return encodeMessage({
    type: content.type,
    data: content.data,
    name,
    user,
    key,
    delay: duration(delay),
    at,
    group,
    replace: replace || undefined,
    ...(traceparent ? { traceparent, tracestate } : span?.traceContext()),
  });
}

/** Checks the whole list of `publishMany`. An error names the position of its message. @param {unknown} messages @returns {Item[]} */
export function readItems(messages) {
  if (!isList(messages)) throw refusal('messages', 'a list of plain objects', messages);
  return Array.from(messages, (message, index) => {
    if (!isPlainObject(message)) throw refusal(`messages[${index}]`, 'a plain object with channel and data', message);
    const { channel, data, ...options } = message;
    try {
      if (channel === undefined || data === undefined) throw new TypeError('A message needs channel and data.');
      return { channel: checkName(channel), options: readOptions('publish', options, true), content: payload(data) };
    } catch (error) {
      // The application's `toJSON` can throw anything, including a frozen error.
      if (error instanceof Error) Reflect.set(error, 'message', `messages[${index}]: ${error.message}`);
      throw error;
    }
  });
}

/** Returns the first error of `results`, if there is one, with that list as a property. @param {unknown[]} results */
export function firstFailure(results) {
  const first = results.find((result) => result instanceof RelayError);
  if (!first) return undefined;
  // The other callers of the same request get the same error, so it is copied.
  return Object.assign(new RelayError(first.message), first, { results });
}

/** The result of a message whose `Blob` cannot be read. @param {any} cause */
export const unreadable = (cause) =>
  Object.assign(new RelayError(`The message was not sent: ${cause?.message}`), { isTemporary: false, cause });
