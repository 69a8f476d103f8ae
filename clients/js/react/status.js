// The `status` and `error` that hooks report for a connection or a subscription.
import { STREAM_CLOSED } from '../src/errors.js';
import { CONNECTING, OPEN } from '../src/events.js';

/** @import { Health, HookError } from './types.js' */

/** @type {Health} */
export const CONNECTING_HEALTH = { status: 'connecting', error: null };

/** @param {string} message @param {number} code @returns {HookError} */
export const hookError = (message, code) => Object.assign(new Error(message), { code });

/** The health after an `open`, `error` or `close` event. @param {import('../src/internal.js').Fields} event @param {{ readyState: number }} target @returns {Health} */
export function healthAfter({ type, message, reason, code }, { readyState }) {
  const status = readyState === OPEN ? 'open' : readyState === CONNECTING ? 'connecting' : 'closed';
  if (type === 'error') return { status, error: hookError(message, code) };
  const isRefusal = type === 'close' && code !== 1000 && code !== STREAM_CLOSED;
  return { status, error: isRefusal ? hookError(reason || `Closed with code ${code}.`, code) : null };
}
