// Errors, and what a status or a close code means for a retry.

/** @import { Failure, Fields } from './internal.js' */

export const LOST = 'The connection was lost.';
export const CLOSED = 'The connection is closed.';
export const NO_RECEIPT = 'Timed out waiting for a publish receipt.';

/** The error code of a request that a proxy has not forwarded. */
export const UNREACHABLE = 'unreachable';

/** The close code after the last message of a closed stream. */
export const STREAM_CLOSED = 4410;

/** @param {string} message @param {Fields} [fields] @returns {Failure} */
export const failure = (message, fields) => Object.assign(new Error(message), fields);

/** The error for a failed operation. @param {Fields} result */
export const errorOf = ({ message, status = 0, code, group }, isUncertain = false) =>
  failure(message ?? code, { status, code, group, isUncertain });

/** The text of whatever a callback has thrown. @param {any} error */
export const messageOf = (error) => String(error?.message ?? error);

/** Whether the result of an operation is an error. @param {Fields} result */
export const isFailure = ({ code, message }) => Boolean(code || message);

/** Whether repeating a request would get the same status. @param {number} status */
export const isRefusal = (status) => status >= 400 && status < 500 && status !== 408 && status !== 429;

/** Whether a message may have been published in spite of this status. 429 and 503 mean that it was not. @param {number} status */
export const isOutcomeUnknown = (status) => !isRefusal(status) && status !== 429 && status !== 503;

/** The `close` event of a transport whose HTTP request has failed. @param {Failure} error */
export const closeEventOf = ({ message, status = 0, isFinal }) => ({
  code: isFinal ? 4000 + status : 1006,
  reason: message,
});
