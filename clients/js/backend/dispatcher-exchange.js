// One request through a dispatcher of undici.
import { StringDecoder } from 'node:string_decoder';
import { TimerGroup, endOfIteration, isImmediateFake } from './clock.js';

/** @import { Dispatcher, Exchange, HttpRequest } from './internal.js' */
/** @typedef {{ abort(reason: Error): void, pause(): void, resume(): void }} Controller */

/** Beyond this much unread text, a slow consumer pauses the connection. */
const UNREAD_CHARS_MAX = 64 * 1024;

const timeouts = new TimerGroup();

/** The handler through which undici delivers a response. @implements {Exchange} */
class ResponseReader {
  /** Present once the request has a connection. @type {Controller | undefined} */
  #controller;
  #status = 0;
  /** @type {Record<string, string | string[] | undefined>} */
  #headers = {};
  #decoder = new StringDecoder();
  #unread = '';
  #isPaused = false;
  #hasEnded = false;
  /** @type {Error | undefined} */
  #error;
  /** @type {{ resolve: (text: string) => void, reject: (error: Error) => void, cancelTimeout: () => void } | undefined} */
  #reader;

  get status() {
    return this.#status;
  }

  get isDone() {
    return this.#hasEnded && !this.#error && !this.#unread;
  }

  get isUnsent() {
    return !this.#controller && !this.#status;
  }

  /** @param {string} name */
  header(name) {
    return this.#headers[name]?.toString() ?? null;
  }

  /** @param {number} seconds @returns {Promise<string>} */
  read(seconds) {
    return new Promise((resolve, reject) => {
      this.#reader = { resolve, reject, cancelTimeout: timeouts.start(seconds, () => this.#timeOut()) };
      if (this.#unread || this.#hasEnded) this.#wakeReader();
      if (!this.#isPaused || this.#hasEnded) return;
      this.#isPaused = false;
      this.#controller?.resume();
    });
  }

  close() {
    if (!this.#hasEnded) this.#abort(new Error('the request was abandoned'));
  }

  /** @param {Controller} controller */
  onRequestStart(controller) {
    // The caller has been told that this request was not sent.
    if (this.#error) controller.abort(this.#error);
    else this.#controller = controller;
  }

  /** @param {unknown} _ @param {number} status @param {Record<string, string | string[] | undefined>} headers */
  onResponseStart(_, status, headers) {
    if (status < 200) return;
    this.#status = status;
    this.#headers = headers;
  }

  /** @param {unknown} _ @param {Buffer} bytes */
  onResponseData(_, bytes) {
    if (this.#hasEnded) return;
    this.#unread += this.#decoder.write(bytes);
    this.#wakeReader();
    if (this.#unread.length <= UNREAD_CHARS_MAX) return;
    this.#isPaused = true;
    this.#controller?.pause();
  }

  onResponseEnd() {
    this.#end();
  }

  /** @param {unknown} _ @param {Error} error */
  onResponseError(_, error) {
    this.#end(error);
  }

  /** If the event loop was blocked, the response may have arrived without being read. */
  async #timeOut() {
    const reader = this.#reader;
    await endOfIteration();
    if (this.#reader === reader) this.#abort(new Error('timed out'));
  }

  /** @param {Error} error */
  #abort(error) {
    this.#end(error);
    this.#controller?.abort(error);
  }

  /** @param {Error} [error] */
  #end(error) {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    this.#error = error;
    this.#wakeReader();
  }

  #wakeReader() {
    const reader = this.#reader;
    if (!reader) return;
    this.#reader = undefined;
    reader.cancelTimeout();
    if (this.#error && !this.#unread) reader.reject(this.#error);
    else reader.resolve(this.#unread);
    this.#unread = '';
  }
}

/**
 * undici calls `setImmediate` before it reuses a connection, so a fake one would block the request. These options
 * close each connection after its request. An agent keeps a pool for each spelling of an origin, so the slash avoids older connections.
 * @param {Dispatcher} dispatcher @param {string} origin
 */
const optionsForFakeTimers = (dispatcher, origin) => ({
  origin: dispatcher.isMockActive ? origin : `${origin}/`,
  reset: true,
  headersTimeout: 0,
  bodyTimeout: 0,
});

/** Starts a request. @param {Dispatcher} dispatcher @param {string} origin @param {string} path The encoded path and query. @param {HttpRequest} request @returns {Exchange} */
export function dispatch(dispatcher, origin, path, { method, headers, body }) {
  const reader = new ResponseReader();
  // Unlike `fetch`, a dispatcher does not decompress. An interceptor may change the headers.
  const options = {
    origin,
    path,
    method,
    headers: { 'user-agent': 'wrs-client', 'accept-encoding': 'identity', ...headers },
    body: body ?? null,
    maxRedirections: 0,
    // With HTTP/2, a timeout would close only the request's stream, and all retries would use the same dead connection.
    allowH2: false,
  };
  if (isImmediateFake()) Object.assign(options, optionsForFakeTimers(dispatcher, origin));
  try {
    dispatcher.dispatch(options, reader);
  } catch (error) {
    reader.onResponseError(null, /** @type {Error} */ (error));
  }
  return reader;
}
