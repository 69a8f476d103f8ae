// Converts what a caller publishes into the fields of a message.
import { types } from 'node:util';
import { kindOf, toJson } from '../src/json.js';

const binary = (/** @type {Uint8Array} */ bytes) => ({
  type: 'binary',
  data: Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('base64'),
});

export const isBlob = (/** @type {unknown} */ data) => ['Blob', 'File'].includes(kindOf(data));

/**
 * Returns a promise only for a `Blob`. It avoids `instanceof`, which fails across the contexts of Jest.
 * @param {unknown} data @returns {{ type?: string, data: string } | Promise<{ type?: string, data: string }>}
 */
export function payload(data) {
  if (typeof data === 'string') return { data };
  if (types.isAnyArrayBuffer(data)) return binary(new Uint8Array(data));
  if (ArrayBuffer.isView(data)) return binary(/** @type {Uint8Array} */ (data));
  if (isBlob(data)) return /** @type {Blob} */ (data).arrayBuffer().then(payload);
  return { data: toJson(data) };
}
