// The transports of `join`: WebSocket, Server-Sent Events and long polling.
import { splitCursor } from '../cursor.js';
import { openSocket, urlOf } from '../endpoint.js';
import { STREAM_CLOSED, closeEventOf } from '../errors.js';
import { readEvents, readSuccess, request } from '../http.js';
import { decode } from '../payload.js';

/** @import { Emit, Transport } from '../internal.js' */
/** @typedef {Transport<import('../inbox.js').Inbox>} ChannelTransport */
/** @typedef {(path: string, parameters: Record<string, string>) => Promise<Response>} Get */

// How long a poll waits for a message. Each response counts as a heartbeat.
const POLL_MS = 25_000;

/** @type {ChannelTransport} */
function webSocket(endpoint, inbox, emit) {
  const socket = openSocket(
    urlOf(endpoint, 'connect', { since: inbox.position ?? inbox.start }),
    endpoint.token,
    emit,
    'wrs.cursor',
  );
  socket.binaryType = 'arraybuffer';
  socket.onmessage = ({ data }) => {
    if (typeof data !== 'string') {
      const end = new Uint8Array(data).indexOf(10);
      emit('message', { cursor: new TextDecoder().decode(data.slice(0, end)), data: data.slice(end + 1) });
    } else if (data[0] === '!') {
      const end = data.indexOf(' ');
      emit(data.slice(1, end), JSON.parse(data.slice(end)));
    } else {
      const end = data.indexOf('\n');
      emit('message', { cursor: data.slice(0, end), data: data.slice(end + 1) });
    }
  };
  socket.onclose = ({ code, reason }) => emit('close', { code, reason });
  return { stop: () => socket.close(), socket };
}

/** Builds an HTTP transport that runs until it ends or is stopped. @param {(get: Get, emit: Emit) => Promise<void>} run @returns {ChannelTransport} */
const overHttp = (run) => (endpoint, inbox, emit) => {
  const controller = new AbortController();
  /** @type {Get} */
  const get = (path, parameters) =>
    request(urlOf(endpoint, path, { since: inbox.start, ...parameters }), endpoint.token, {
      // Passing the cursor in a header keeps the URL constant, so the browser needs only one CORS preflight.
      headers: inbox.position ? { 'Last-Event-ID': inbox.position } : {},
      signal: controller.signal,
    });
  run(get, emit).then(
    () => emit('close'),
    (error) => {
      // A send-only token cannot subscribe, but it can publish over HTTP, so the channel counts as open.
      if (error.code === 'may-not-receive') emit('open', { cursor: inbox.position, isPassive: true });
      else emit('close', closeEventOf(error));
    },
  );
  return { stop: () => controller.abort() };
};

const eventStream = overHttp(async (get, emit) =>
  readEvents(
    await get('events', { format: 'json', beat: 'true' }),
    (name, fields, id) => {
      if (name === 'json') emit('message', decode(fields));
      else emit(name, { cursor: id || null, ...fields });
    },
    () => emit('bytes'),
  ),
);

const longPolling = overHttp(async (get, emit) => {
  // The first poll returns immediately and confirms that this transport works.
  for (let wait = 1; ; wait = POLL_MS) {
    const response = await get('messages', { limit: '1000', wait: String(wait) });
    const { data, cursor, resume, lost, evicted, closed } = await readSuccess(response, () => emit('bytes'));
    const [epoch, first] = splitCursor(data[0]?.cursor);
    emit('open', { cursor: epoch ? `${epoch}-${first - 1}` : cursor, resume, lost, evicted, heartbeat: POLL_MS });
    for (const message of data) emit('message', decode(message));
    if (closed) return emit('close', { code: STREAM_CLOSED });
    emit('beat');
  }
});

export const transports = [webSocket, eventStream, longPolling];
