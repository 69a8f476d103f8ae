// One request with `fetch`.
import { startTimer } from './clock.js';

/** @import { Exchange, HttpRequest } from './internal.js' */
/** @import { Fetch } from './types.js' */

const NOT_SENT = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT'];

/** @implements {Exchange} */
export class FetchExchange {
  #fetch;
  #request;
  #controller = new AbortController();
  #decoder = new TextDecoder();
  /** @type {Response | undefined} */
  #response;
  /** @type {import('node:stream/web').ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;
  #isDone = false;
  #isUnsent = false;

  /** @param {Fetch} fetch @param {string} url @param {HttpRequest} request */
  constructor(fetch, url, { method, headers, body }) {
    this.#fetch = fetch;
    // While Next.js renders a page, it answers a repeated GET with the first response. `keepalive` prevents that, and has no other effect on a server.
    this.#request = new Request(url, { method, headers, body, redirect: 'manual', keepalive: method === 'GET' });
  }

  get status() {
    return this.#response?.status ?? 0;
  }

  get isDone() {
    return this.#isDone;
  }

  get isUnsent() {
    return this.#isUnsent;
  }

  /** @param {string} name */
  header(name) {
    return this.#response?.headers.get(name) ?? null;
  }

  /** @param {number} seconds */
  async read(seconds) {
    const cancelTimeout = startTimer(seconds, () => this.#controller.abort(new Error('timed out')));
    try {
      if (this.#reader) {
        const { done, value } = await this.#reader.read();
        this.#isDone = done;
        return this.#decoder.decode(value, { stream: !done });
      }
      this.#response = await this.#fetch.call(undefined, this.#request, { signal: this.#controller.signal });
      this.#reader = this.#response.body?.getReader();
      this.#isDone = !this.#reader;
      return '';
    } catch (error) {
      const cause = /** @type {any} */ (error).cause ?? error;
      this.#isUnsent = NOT_SENT.includes(cause.code);
      throw cause;
    } finally {
      cancelTimeout();
    }
  }

  close() {
    if (!this.#isDone) this.#controller.abort();
  }
}
