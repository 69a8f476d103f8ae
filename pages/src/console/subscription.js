// Receives the messages of a channel or a wildcard, until the subscription ends.
//
// Over HTTP/1, all tabs of a browser share six connections to a server, and an HTTP stream occupies one. WebSockets do not count towards
// that limit, so they are preferred.

import { ApiError, send } from './api.js';
import { apiToken } from './session.js';

/** @typedef {(lines: import('./messages.js').Line[]) => void} Receiver */

/** The number of HTTP streams that leaves enough connections for other requests. */
const STREAMS_MAX = 4;

// The page itself has no protocol if it comes from the cache, but its requests have one.
const isMultiplexed = () => performance.getEntriesByType('resource').some((entry) => /^h[23]/.test(entry.toJSON().nextHopProtocol));

/**
 * Resolves to false if no WebSocket can be opened.
 * @param {{ channel: string, since?: string, token?: string }} subscription
 * @param {AbortSignal} signal
 * @param {Receiver} receive
 * @returns {Promise<boolean>}
 */
export function readSocket(subscription, signal, receive) {
  // Some API tokens are not valid in a subprotocol, and proxies would log a token in the address.
  if (/[^\w!#$%&'*+.^`|~-]/.test(apiToken() ?? '')) return Promise.resolve(false);
  const socket = new WebSocket(new URL('connect', location.href).href.replace('http', 'ws'), apiToken() ? [`wrs.auth.${apiToken()}`] : []);
  signal.addEventListener('abort', () => socket.close());
  return new Promise((resolve, reject) => {
    let hasOpened = false;
    socket.onopen = () => {
      hasOpened = true;
      socket.send(JSON.stringify({ op: 'subscribe', ...subscription }));
    };
    socket.onmessage = ({ data }) => {
      const line = JSON.parse(data);
      if (line.event === 'error') reject(new ApiError(line.status, line.message, line.code));
      else receive([line]);
      if (line.event === 'error' || line.event === 'unsubscribed') socket.close();
    };
    socket.onclose = () => resolve(hasOpened || signal.aborted);
  });
}

/**
 * Reads a JSON stream. The oldest streams of the browser's tabs give way to newer ones.
 * @param {string} resource
 * @param {import('./api.js').RequestOptions} options
 * @param {Receiver} receive
 */
export async function readStream(resource, options, receive) {
  const reader = (await send(resource, options)).body?.pipeThrough(new TextDecoderStream()).getReader();
  const tabs = new BroadcastChannel('wrs.streams');
  let [newer, rest] = [0, ''];
  tabs.onmessage = () => !isMultiplexed() && ++newer === STREAMS_MAX && reader?.cancel();
  tabs.postMessage('opened');
  try {
    for (let chunk; (chunk = (await reader?.read())?.value) !== undefined;) {
      const lines = (rest + chunk).split('\n');
      rest = lines.pop() ?? '';
      receive(lines.filter(Boolean).map((line) => JSON.parse(line)));
    }
  } finally {
    tabs.close();
  }
  if (newer >= STREAMS_MAX) throw new ApiError(409, "Paused, because newer tabs need the browser's connections. Select Watch to continue.");
}
