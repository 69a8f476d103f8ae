// The data of messages, and the server's JSON format for it.
import { toJson } from './json.js';

/** @import { Fields } from './internal.js' */

/** The size of a string, a `Blob` or an `ArrayBuffer`. @param {any} data @returns {number} */
export const sizeOf = (data) => data.length ?? data.size ?? data.byteLength;

/** Binary data as a `Blob`, otherwise `null`. A `Blob` copies the data, so the caller can reuse its buffer. @param {any} data */
export const blobOf = (data) =>
  data instanceof Blob || data instanceof ArrayBuffer || ArrayBuffer.isView(data)
    ? new Blob([/** @type {BlobPart} */ (data)])
    : null;

/** What `publish` sends for a value: text, bytes, or else its JSON text. @param {unknown} data */
export const toPayload = (data) => blobOf(data) ?? (typeof data === 'string' ? data : toJson(data));

// Engines limit the number of arguments in a call.
const BYTES_PER_CALL = 8000;

/** React Native and older browsers lack `Uint8Array.prototype.toBase64`. @param {Uint8Array} bytes */
export function toBase64(bytes) {
  let text = '';
  for (let index = 0; index < bytes.length; index += BYTES_PER_CALL) {
    text += String.fromCharCode.apply(null, /** @type {any} */ (bytes.slice(index, index + BYTES_PER_CALL)));
  }
  return btoa(text);
}

/** A callback for each byte, as in `Uint8Array.from`, would take twenty times as long. @param {string} base64 */
function fromBase64(base64) {
  const text = atob(base64);
  const bytes = new Uint8Array(text.length);
  for (let index = 0; index < text.length; index++) bytes[index] = text.charCodeAt(index);
  return bytes.buffer;
}

/** @param {string | Blob} data @returns {Promise<Fields>} */
export async function encode(data) {
  if (typeof data === 'string') return { data };
  return { type: 'binary', data: toBase64(new Uint8Array(await data.arrayBuffer())) };
}

/** @param {Fields} message @returns {Fields} Its `cursor`, and its `data` as a string or an `ArrayBuffer`. */
export function decode({ cursor, type, data }) {
  return { cursor, data: type === 'binary' ? fromBase64(data) : data };
}
