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

/** @param {Uint8Array} bytes */
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));

/** @param {string | Blob} data @returns {Promise<Fields>} */
export async function encode(data) {
  if (typeof data === 'string') return { data };
  return { type: 'binary', data: toBase64(new Uint8Array(await data.arrayBuffer())) };
}

/** @param {Fields} message @returns {Fields} Its `cursor`, and its `data` as a string or an `ArrayBuffer`. */
export function decode({ cursor, type, data }) {
  return { cursor, data: type === 'binary' ? Uint8Array.from(atob(data), (char) => char.charCodeAt(0)).buffer : data };
}
