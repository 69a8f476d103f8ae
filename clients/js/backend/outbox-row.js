// Turns the arguments of `publish` into a row of the outbox table, which the server reads.
import { checkName } from './http.js';
import { messageFields } from './messages.js';
import { readOptions } from './options.js';
import { isBlob, payload } from './payload.js';
import { tracer } from './tracing.js';

/** @import { PublishOptions } from './types.js' */

/** @param {string} channel @param {unknown} data @param {PublishOptions} options @returns {[string, string, string]} */
export function outboxRow(channel, data, options = {}) {
  const read = readOptions('publish', options);
  checkName(channel);
  if (isBlob(data)) throw new TypeError('outboxRow cannot wait for a Blob. Pass await blob.bytes() as data.');
  const content = /** @type {{ type?: string, data: string }} */ (payload(data));
  // Some drivers would cut or replace these without an error.
  if (content.data.includes('\0') || !content.data.isWellFormed()) {
    throw new TypeError('data has a NUL or half of a surrogate pair, which PostgreSQL cannot store. Pass it as bytes.');
  }
  const span = tracer()?.startSend(channel, read.name);
  const { data: text, ...fields } = messageFields(content, read, span);
  span?.end();
  return [channel, text, JSON.stringify(fields)];
}
