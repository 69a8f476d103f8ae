// Converts what a caller publishes into the fields of a message.
import { types } from 'node:util';

const kindOf = (/** @type {unknown} */ value) => Object.prototype.toString.call(value).slice('[object '.length, -1);
const binary = (/** @type {Uint8Array} */ bytes) => ({
  type: 'binary',
  data: Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('base64'),
});

/** Like `JSON.stringify`, but refuses what would lose its content, such as a `Map` or a promise. @param {unknown} value */
export function toJson(value) {
  const json = JSON.stringify(value);
  const isStream = Symbol.asyncIterator in Object(value);
  if (json === undefined || isStream || (json === '{}' && kindOf(value) !== 'Object')) {
    throw new TypeError(`Cannot send ${isStream ? 'a stream' : `a value of the type ${kindOf(value)}`} as JSON.`);
  }
  return json;
}

/**
 * Returns a promise only for a `Blob`. It avoids `instanceof`, which fails across the contexts of Jest.
 * @param {unknown} data @returns {{ type?: string, data: string } | Promise<{ type?: string, data: string }>}
 */
export function payload(data) {
  if (typeof data === 'string') return { data };
  if (types.isAnyArrayBuffer(data)) return binary(new Uint8Array(data));
  if (ArrayBuffer.isView(data)) return binary(/** @type {Uint8Array} */ (data));
  if (['Blob', 'File'].includes(kindOf(data))) return /** @type {Blob} */ (data).arrayBuffer().then(payload);
  return { data: toJson(data) };
}
