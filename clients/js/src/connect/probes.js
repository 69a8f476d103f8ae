// Checks without a token whether a node takes clients. A probe emits `ready` or `close`, and its `close` is never final.
import { openSocket, urlOf } from '../endpoint.js';
import { messageOf } from '../errors.js';
import { readSuccess, request } from '../http.js';

/** @typedef {import('../internal.js').Transport<unknown>} Probe */

/** @type {Probe} */
function readiness(endpoint, _, emit) {
  const controller = new AbortController();
  request(urlOf(endpoint, 'readyz'), null, { signal: controller.signal })
    .then(readSuccess)
    .then(
      () => emit('ready'),
      (error) => emit('close', { reason: messageOf(error) }),
    );
  return { stop: () => controller.abort() };
}

/** CORS, a content security policy or a proxy may let only WebSockets through. @type {Probe} */
function greeting(endpoint, _, emit) {
  const socket = openSocket(urlOf(endpoint, 'connect'), null, emit);
  // The message is `hello`, or the refusal of a node that requires a token.
  socket.onmessage = () => emit('ready');
  socket.onclose = () => emit('close');
  return { stop: () => socket.close() };
}

export const probes = [readiness, greeting];
