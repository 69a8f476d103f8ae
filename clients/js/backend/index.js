// The entry point `wrs-client/backend`. It has the same structure and names as the package in clients/python.
import { segment as escapeId } from '../src/segments.js';
import { toId } from './values.js';

export { RelayError } from './http.js';
export { outboxCancelGroup, outboxRecheck, outboxRow } from './outbox-row.js';
export { Relay } from './relay.js';
export { SignatureError, signToken, verifyAuthorize, verifySignature, verifyTask, verifyWebhook } from './signing.js';
export { StreamClosed } from './stream-channel.js';
export { NoResult } from './tasks.js';
export { instrument } from './tracing.js';
export { Nack, Release } from './worker.js';

export const segment = (/** @type {unknown} */ id) => escapeId(toId('An id', id));
