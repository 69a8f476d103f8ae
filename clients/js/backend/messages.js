// Turns the arguments of `publish` and `publishMany` into messages, and the outcomes for a list of channels into one result.
import { encodeMessage } from './batcher.js';
import { RelayError, checkName, duration } from './http.js';
import { readOptions } from './options.js';
import { payload } from './payload.js';
import { isList, isPlainObject, refusal, toList } from './values.js';

/** @import { Message } from './batcher.js' */
/** @import { Options } from './options.js' */
/** @import { Span } from './tracing.js' */
/** @typedef {{ channel: string | string[], content: ReturnType<typeof payload>, options: Options<'publish'> }} Item */

/**
 * Returns a promise only for a `Blob`.
 * @param {Item['content']} content @param {Options<'publish'>} options @param {Span} [span] @returns {Message | Promise<Message>}
 */
export function toMessage(content, options, span) {
  if ('then' in content) return content.then((ready) => toMessage(ready, options, span));
  return encodeMessage(messageFields(content, options, span));
}

/**
 * The fields of a message in `POST /messages`, without its channels.
 * @param {{ type?: string, data: string }} content @param {Options<'publish'>} options @param {Span} [span]
 */
export function messageFields(content, options, span) {
  const { name, user, key, delay, at, group, replace, priority, traceparent, tracestate } = options;
  return {
    type: content.type,
    data: content.data,
    name,
    user,
    key,
    delay: duration(delay),
    at,
    group,
    replace: replace || undefined,
    priority: priority || undefined,
    ...(traceparent ? { traceparent, tracestate } : span?.traceContext()),
  };
}

/** Checks the whole list of `publishMany`. An error names the position of its message. @param {unknown} messages @returns {Item[]} */
export function readItems(messages) {
  if (!isList(messages)) throw refusal('messages', 'a list of plain objects', messages);
  return Array.from(messages, (message, index) => {
    if (!isPlainObject(message)) throw refusal(`messages[${index}]`, 'a plain object with channel and data', message);
    const { channel, data, ...options } = message;
    try {
      if (channel === undefined || data === undefined) throw new TypeError('A message needs channel and data.');
      const destination = isList(channel) ? toList('channels', channel) : checkName(channel);
      const [read, content] = [readOptions('publish', options), payload(data)];
      // A `Blob` can fail before the call awaits it, which would end the process.
      if ('then' in content) content.catch(() => {});
      return { channel: destination, options: read, content };
    } catch (error) {
      // The application's `toJSON` can throw anything, including a frozen error.
      if (error instanceof Error) Reflect.set(error, 'message', `messages[${index}]: ${error.message}`);
      throw error;
    }
  });
}

/** Returns the receipts for a list of channels, or one error for all that have failed. @param {string[]} channels @param {Map<string, unknown>} outcomes */
export function summarize(channels, outcomes) {
  const failed = /** @type {Map<string, RelayError>} */ (
    new Map([...outcomes].filter(([, outcome]) => outcome instanceof RelayError))
  );
  if (!failed.size) return channels.map((each) => outcomes.get(each));
  const [[channel, { message, status, code, retryAfter, group }]] = failed;
  const error = new RelayError(
    `The message was not confirmed for ${failed.size} of ${outcomes.size} channels. The first is ${channel}: ${message}`,
    status,
    code,
    retryAfter,
  );
  return Object.assign(error, {
    failed,
    group,
    isUncertain: [...failed.values()].some(({ isUncertain }) => isUncertain),
  });
}
