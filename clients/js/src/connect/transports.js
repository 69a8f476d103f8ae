// The transports of `connect`: a WebSocket, or one event stream with HTTP requests. Each emits `open` with a `Multiplexer`.
import { openSocket, urlOf } from '../endpoint.js';
import { LOST, UNREACHABLE, closeEventOf, isRefusal } from '../errors.js';
import { readEvents, readSuccess, request, responseTimeout } from '../http.js';

/** @import { Emit, Endpoint, Failure, Fields, Publisher, Transport } from '../internal.js' */
/** @import { Subscription } from './subscription.js' */

/**
 * @typedef {object} Context What the transports need from a connection.
 * @property {import('./authenticator.js').Authenticator} auth
 * @property {() => Subscription[]} subscriptions
 */

/**
 * @typedef {object} Operations
 * @property {(operation: Fields, onResult: (result: Fields) => void) => void} send Over HTTP, only `token` and `state` are available.
 * @property {Set<Subscription>} requested The subscriptions that the server has been asked for.
 * @property {Fields[]} [channels] Only on an event stream: the results for `requested`, or only for the first if all were refused.
 * @property {string | null} [user]
 * @property {string | null} [token] The token with which the transport has opened, or which it has applied since.
 * @property {number} tokenAcceptedAt When the server accepted that token.
 */

/** @typedef {Operations & Publisher<Fields>} Multiplexer An open transport. */

// The server accepts this many channels on one event stream.
export const STREAM_CHANNELS_MAX = 32;
// At most this many messages of one channel await their receipts.
const IN_FLIGHT_MAX = 64;
// A proxy can hold an event stream back. After this time, a client without subscriptions opens anyway, so that it can publish.
const EMPTY_STREAM_WAIT_MS = 5_000;
// Error codes that concern the user's token, and not one channel.
const TOKEN_ERRORS = ['token-invalid', 'token-expired', 'token-revoked'];

/** After a failure, a single message shows whether the channel works again. @param {boolean} isRetrying */
const maxInFlight = (isRetrying) => (isRetrying ? 1 : IN_FLIGHT_MAX);

/**
 * Builds a transport that a signal stops. `run` resolves to the close code and reason, or to nothing if it stays open.
 * @param {(endpoint: Endpoint, context: Context, emit: Emit, signal: AbortSignal) => Promise<Fields | void>} run @returns {Transport<Context>}
 */
const abortable = (run) => (endpoint, context, emit) => {
  const controller = new AbortController();
  run(endpoint, context, emit, controller.signal).then(
    (closeEvent) => closeEvent && emit('close', closeEvent),
    (error) => emit('close', closeEventOf(error)),
  );
  return { stop: () => controller.abort() };
};

const webSocket = abortable(
  (endpoint, { auth: { token } }, emit, signal) =>
    new Promise((resolve) => {
      const socket = openSocket(urlOf(endpoint, 'connect', { beat: 'true', keys: 'strict' }), token, emit);
      /** The callbacks of pending operations, by id. @type {Map<number, (result: Fields) => void>} */
      const pending = new Map();
      let lastId = 0;
      let largestId = 0;
      let largestSize = 0;
      let lastError = '';
      /** @type {Multiplexer['send']} */
      const send = (operation, onResult) => {
        const text = JSON.stringify({ ...operation, id: ++lastId });
        if (text.length > largestSize) {
          largestId = lastId;
          largestSize = text.length;
        }
        pending.set(lastId, onResult);
        socket.send(text);
      };
      /** @type {Multiplexer['publish']} */
      const publish = (messages, stamp, pipeline) =>
        messages.map(
          (message) =>
            new Promise((onResult) =>
              send({ op: 'publish', ...message.content, ...stamp(message), pipeline }, onResult),
            ),
        );
      socket.onmessage = ({ data }) => {
        const fields = JSON.parse(data);
        const { event = '', id } = fields;
        const onResult = pending.get(id);
        if (pending.delete(id)) {
          onResult?.(fields);
        } else if (event === 'hello') {
          emit('open', { ...fields, isHttp: false, maxInFlight, send, publish, token, requested: new Set() });
        }
        // The server explains a refused token before it closes the connection.
        else if (event === 'error') {
          lastError = fields.message;
        }
        // An `open` that is not a response is about a channel in the URL. The link would take it for a new transport.
        else if (event !== 'open') {
          emit(event, fields);
        }
      };
      /** @param {Fields} closeEvent */
      const onClose = ({ code, reason }) => {
        socket.close();
        resolve({ code, reason: lastError || reason });
        // A frame that is too large must not be retried, because it would close the next connection too.
        for (const [id, onResult] of pending) {
          onResult({ message: reason || LOST, status: code === 1009 && id === largestId ? 413 : 0 });
        }
        pending.clear();
      };
      socket.onclose = signal.onabort = onClose;
    }),
);

/**
 * The operations of an event stream, as HTTP requests.
 * @param {Endpoint} endpoint @param {Context['auth']} auth @param {Emit} emit @param {string} [client] The id of the stream, if there is one.
 * @returns {Pick<Multiplexer, 'send' | 'publish'>}
 */
const httpOperations = (endpoint, auth, emit, client) => ({
  send({ op, token = auth.token, channel, state }, onResult) {
    if (!client) return onResult({});
    const body = channel && JSON.stringify({ channel, state });
    // A refresh must not wait behind publishes for one of the browser's six connections.
    request(urlOf(endpoint, `connections/${client}/${op}`), token, {
      method: 'PUT',
      body,
      priority: 'high',
      signal: responseTimeout(0),
    })
      .then(readSuccess)
      .then(() => onResult({}), onResult);
  },
  publish(outgoing, stamp) {
    const messages = outgoing.map((message) => {
      const { channel, ...fields } = message.content;
      return { channels: [channel], ...fields, ...stamp(message) };
    });
    const body = JSON.stringify({ messages });
    const results = request(urlOf(endpoint, 'messages', { keys: 'strict' }), auth.token, {
      method: 'POST',
      body,
      signal: responseTimeout(body.length),
    }).then(readSuccess);
    // Without a stream, only a failed request shows that the node is gone.
    results.catch((error) => client || isRefusal(error.status ?? 0) || emit('close', { reason: error.message }));
    return messages.map((_, index) =>
      results
        .then(({ message, data }) => ({ message: data[index].code && message, ...data[index] }))
        .catch(({ message, status, code }) => ({
          message,
          status,
          code,
          mustSplit: messages.length > 1 && (status === 400 || status === 413),
        })),
    );
  },
});

const eventStream = abortable(async (endpoint, { auth, subscriptions }, emit, signal) => {
  const requested = subscriptions().slice(0, STREAM_CHANNELS_MAX);
  const { token } = auth;
  let hasStream = false;
  /** @param {Fields} fields Without `client` there is no stream. */
  const open = (fields) =>
    emit('open', {
      ...fields,
      ...httpOperations(endpoint, auth, emit, fields.client),
      isHttp: true,
      isPassive: !fields.client,
      maxInFlight,
      token,
      requested: new Set(requested),
    });
  const openWithoutStream = async () => {
    await request(urlOf(endpoint, 'healthz'), null, { signal }).then(readSuccess);
    if (!hasStream) open({});
  };
  // Only a user can have a stream without channels. It reports who the user is, and when the token expires or is revoked.
  if (!requested.length && !token) return openWithoutStream();
  // If this request fails too, the link's own timeout reports that.
  const timer = setTimeout(
    () => requested.length || hasStream || openWithoutStream().catch(() => {}),
    EMPTY_STREAM_WAIT_MS,
  );
  const url = urlOf(endpoint, 'events', {
    channels: requested.map(({ channel }) => channel).join(),
    since: requested.map((subscription) => subscription.since()).join(),
    beat: 'true',
    // One channel that is full or unavailable must not keep the others from opening.
    partial: 'true',
    token: [...new Set(requested.flatMap((subscription) => subscription.token ?? []))],
  });
  /** @type {Fields} */
  let closeEvent = {};
  try {
    await readEvents(
      await request(url, token, { signal }),
      (name, fields) => {
        hasStream = true;
        if (name === 'open') open(fields);
        else if (name === 'close') closeEvent = fields;
        else emit(name, fields);
      },
      () => emit('bytes'),
    );
  } catch (error) {
    const { isOwn, isFinal, status = 0, code = '' } = /** @type {Failure} */ (error);
    if (TOKEN_ERRORS.includes(code)) throw error;
    // The token is not a JWT, or a proxy blocks event streams.
    if (!requested.length && (isRefusal(status) || code === UNREACHABLE)) return openWithoutStream();
    // With 409, a namespace does not allow a wildcard.
    if (!isFinal && !(isOwn && status === 409)) throw error;
    // The server has refused every channel, and reports only the first reason. Unless that is a missing login, the others ask again.
    return open({ channels: status === 401 ? requested.map(() => error) : [error] });
  } finally {
    clearTimeout(timer);
  }
  return closeEvent;
});

export const transports = [webSocket, eventStream];
