// The texts with which a nack describes what a handler has thrown.
import { inspect, types } from 'node:util';

const ERROR_BYTES_MAX = 1024;
const STACK_BYTES_MAX = 4096;
const CHAIN_LENGTH_MAX = 8;
const CAUSE_PREFIX = '\nCaused by: ';

/** @param {unknown} value @returns {value is Error} */
const isError = (value) => value instanceof Error || types.isNativeError(value);

/** Leaves out a character that the limit would cut. @param {string} text @param {number} bytesMax */
export const truncate = (text, bytesMax) =>
  new TextDecoder().decode(Buffer.from(text.slice(0, bytesMax)).subarray(0, bytesMax), { stream: true });

/** @param {unknown} thrown */
export const describe = (thrown) => (isError(thrown) ? String(thrown) : inspect(thrown));

/** @param {string} text */
export const errorText = (text) => truncate(text, ERROR_BYTES_MAX) || undefined;

/** The stack of one error. A long message gives way to the frames. @param {unknown} error @param {number} bytesMax */
function traceOf(error, bytesMax) {
  const trace = isError(error) && typeof error.stack === 'string' ? error.stack : describe(error);
  const start = trace.indexOf('\n    at ');
  if (start < 0) return truncate(trace, bytesMax);
  const frames = trace.slice(start);
  return truncate(
    truncate(trace.slice(0, start), Math.max(bytesMax >> 1, bytesMax - Buffer.byteLength(frames))) + frames,
    bytesMax,
  );
}

/** The stacks of an error and its causes. They share the limit, because the last cause often says the most. @param {unknown} thrown */
export function stackText(thrown) {
  if (!isError(thrown)) return undefined;
  /** A set ends a cycle of causes. @type {Set<unknown>} */
  const chain = new Set([thrown]);
  for (const error of chain) {
    if (!isError(error)) continue;
    for (const cause of [error.cause, ...(error instanceof AggregateError ? error.errors : [])]) {
      if (cause !== undefined && chain.size < CHAIN_LENGTH_MAX) chain.add(cause);
    }
  }
  const share = Math.floor(STACK_BYTES_MAX / chain.size) - CAUSE_PREFIX.length;
  return [...chain].map((error) => traceOf(error, share)).join(CAUSE_PREFIX);
}
