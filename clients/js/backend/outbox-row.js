// Makes the rows of the outbox table, which the server reads. types.d.ts documents them.
import { messageFields } from './messages.js';
import { readOptions } from './options.js';
import { checkChannel, checkOptions, checkStorable } from './outbox-checks.js';
import { isBlob, payload } from './payload.js';
import { tracer } from './tracing.js';
import { toId } from './values.js';

/** @import { OutboxRow, PublishOptions } from './types.js' */

/** The server takes such a text for bytes that were passed by mistake, unless the row has a type. @param {string} text */
const isHex = (text) => text.length % 2 === 0 && /^\\x[0-9a-f]*$/.test(text);

/** @param {string} channel @param {unknown} data @param {PublishOptions} options @returns {OutboxRow} */
export function outboxRow(channel, data, options = {}) {
  const read = readOptions('publish', options);
  checkChannel(channel);
  if (isBlob(data)) throw new TypeError('outboxRow cannot wait for a Blob. Pass await blob.bytes() as data.');
  const { data: text, ...fields } = messageFields(/** @type {{ data: string }} */ (payload(data)), read);
  checkStorable('data', text, ' Pass it as bytes.');
  if (isHex(text)) fields.type = 'text';
  // As in `publish`, an empty key is none.
  fields.key ||= undefined;
  checkOptions(fields);
  const span = tracer()?.startSend(channel, read.name);
  const trace = read.traceparent ? undefined : span?.traceContext();
  span?.end();
  return [channel, text, JSON.stringify({ ...fields, ...trace })];
}

/** @param {string} channel @param {Record<string, string | undefined>} options @returns {OutboxRow} */
function commandRow(channel, options) {
  checkOptions(options);
  return [channel, '', JSON.stringify(options)];
}

/** @param {string} queue @param {unknown} group */
export const outboxCancelGroup = (queue, group) =>
  commandRow(checkChannel(queue), { type: 'cancel-group', group: toId('group', group) });

/** @param {string} channel @param {unknown} options */
export function outboxRecheck(channel, options = {}) {
  const { user } = readOptions('outboxRecheck', options);
  return commandRow(checkChannel(channel, { mayBeId: false }), { type: 'recheck', user });
}
