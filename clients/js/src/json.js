// Encodes the application's values as JSON. `instanceof` is avoided, because it fails across the contexts of Jest.

export const kindOf = (/** @type {unknown} */ value) => Object.prototype.toString.call(value).slice(8, -1);

/** @param {string} kind @param {string} [key] */
const refusal = (kind, key) => new TypeError(`Cannot send this ${kind}${key ? ` in "${key}"` : ''} as JSON.`);

/** @param {string} key @param {any} value The result of its `toJSON`, if it has one. */
function refuseLoss(key, value) {
  if (!value || typeof value !== 'object') return value;
  const kind = kindOf(value);
  if (/Array$|^(Number|String|Boolean)$/.test(kind)) return value;
  const isEmpty = !Object.keys(value).length;
  const isOpaque = value[Symbol.iterator] ? isEmpty || kind !== 'Object' : isEmpty && kind !== 'Object';
  const isPromise = typeof value.then === 'function';
  if (isOpaque || kind === 'Error' || isPromise || value[Symbol.asyncIterator]) throw refusal(kind, key);
  return value;
}

/** Like `JSON.stringify`, but refuses what would lose its content at any depth, such as a `Map` or a promise. @param {unknown} value */
export function toJson(value) {
  const json = JSON.stringify(value, refuseLoss);
  if (json === undefined) throw refusal(kindOf(value));
  return json;
}
