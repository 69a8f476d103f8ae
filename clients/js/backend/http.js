// Requests to the nodes of a cluster, and the rules for retrying them.
import { now, sleep, startTimer } from './clock.js';
import { fetchDirectly, mustAvoidProxy } from './direct.js';
import { PublisherPool } from './keys.js';

// The server gives up on its storage and on other nodes after 10 seconds.
const RESPONSE_SECONDS = 15;
const BACKOFF_SECONDS_MIN = 0.1;
const BACKOFF_SECONDS_MAX = 5;
const NOT_SENT = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT'];
// An older server warns about the parameters that this client adds, which the application cannot change.
const OWN_PARAMETER_WARNING = /^The parameter "(keys|resent)" is unknown/;

export const warn = (/** @type {unknown[]} */ ...parts) => console.warn('wrs-client:', ...parts);
export const channelPath = (/** @type {string[]} */ ...segments) => (
  `/channels/${segments.map((segment) => encodeURIComponent(segment).replaceAll('%3A', ':')).join('/')}`);

/** @param {number | undefined} seconds */
export function duration(seconds) {
  if (seconds === undefined) return undefined;
  if (!Number.isFinite(Number(seconds))) throw new TypeError(`Expected a number of seconds, but got ${JSON.stringify(String(seconds))}.`);
  return `${Math.round(seconds * 1000)}ms`;
}

export class RelayError extends Error {
  name = 'RelayError';
  /** @type {Map<string, RelayError>} */
  failed = new Map();

  /** @param {string} message @param {string | null} code */
  constructor(message, status = 0, code = null, retryAfter = 0) {
    super(message);
    this.status = status;
    this.code = code;
    this.retryAfter = retryAfter;
    this.isTemporary = [0, 429, 502, 503, 504].includes(status);
    this.isUncertain = [502, 504].includes(status) || code === 'no-response' || code === 'outcome-unknown';
  }
}

/** Throws `error` unless a retry can succeed. @param {unknown} error */
export function temporary(error) {
  if (error instanceof RelayError && error.isTemporary) return error;
  throw error;
}

/** Random delays that grow with each failure. */
export class Backoff {
  #ceiling = BACKOFF_SECONDS_MIN;

  /** @param {RelayError} error */
  after(error) {
    const delay = this.#ceiling * (1 + Math.random()) / 2;
    this.#ceiling = Math.min(this.#ceiling * 2, BACKOFF_SECONDS_MAX);
    return Math.max(delay, error.retryAfter);
  }
}

/** Sends requests to one node, and moves on to the next after a temporary failure. */
export class Http {
  /** @readonly */
  publishers = new PublisherPool();
  /** @type {string[]} */
  #urls;
  #headers;
  #retryFor;
  #current = 0;

  /** @param {string | string[]} url @param {string | undefined} token @param {number} retryFor */
  constructor(url, token, retryFor) {
    this.#urls = [url].flat().map((each) => String(each).replace(/\/+$/, ''));
    if (!this.#urls.length || !this.#urls.every((each) => /^https?:\/\//.test(each) && URL.canParse(each))) {
      throw new TypeError('Expected one or more URLs that start with http:// or https://.');
    }
    this.#headers = new Headers({ 'Content-Type': 'application/json', ...(token && { Authorization: `Bearer ${token.trim()}` }) });
    this.#retryFor = retryFor;
  }

  get retryFor() {
    return this.#retryFor;
  }

  /**
   * Makes one attempt, and returns the body of the response. `stop` abandons it.
   * @param {string} method @param {string} path @param {unknown} [body] @param {{ key?: string, stop?: AbortSignal, timeout?: number }} [options]
   */
  async send(method, path, body, { key, stop, timeout } = {}) {
    const headers = new Headers(this.#headers);
    if (key) headers.set('Idempotency-Key', key);
    let text = '';
    for await (const chunk of this.#exchange(path, { method, headers, body: JSON.stringify(body) }, stop, timeout)) text += chunk;
    let result;
    try {
      result = JSON.parse(text || '{}');
    } catch {
      throw Object.assign(new RelayError(`The response to ${method} ${path} is not JSON.`, 200), { isUncertain: true });
    }
    for (const warning of result.warnings ?? []) if (!OWN_PARAMETER_WARNING.test(warning)) warn(`${method} ${path}: ${warning}`);
    return result;
  }

  /** @param {string} method @param {string} path @param {unknown} [body] @param {{ repeatable?: boolean, stop?: AbortSignal }} [options] */
  request(method, path, body, options) {
    return this.retry(() => this.send(method, path, body), options);
  }

  /**
   * Repeats `attempt` after temporary failures. After an unknown outcome, it must be `repeatable`. The time limit counts from `since`.
   * @template T @param {() => Promise<T>} attempt @param {{ repeatable?: boolean, since?: number, stop?: AbortSignal }} [options]
   */
  async retry(attempt, { repeatable = true, since = now(), stop } = {}) {
    const deadline = since + this.#retryFor * 1000;
    const backoff = new Backoff();
    let uncertain;
    for (;;) {
      try {
        return await attempt();
      } catch (caught) {
        const error = temporary(caught);
        if (error.isUncertain) uncertain = error;
        const delay = backoff.after(error);
        // A later 503 must not hide that an earlier attempt may have taken effect.
        if ((uncertain && !repeatable) || now() + delay * 1000 > deadline) throw uncertain ?? error;
        await sleep(delay, stop);
        if (stop?.aborted) throw uncertain ?? error;
      }
    }
  }

  /** The lines of a streaming response. @param {string} path @param {AbortSignal} [stop] */
  async* stream(path, stop) {
    let partial = '';
    for await (const chunk of this.#exchange(path, {}, stop)) {
      const lines = chunk.split('\n');
      lines[0] = partial + lines[0];
      partial = lines.pop() ?? '';
      yield* lines;
    }
  }

  /** Yields the text of a successful response as it arrives. @param {string} path @param {RequestInit} init @param {AbortSignal} [stop] */
  async* #exchange(path, init, stop, seconds = RESPONSE_SECONDS) {
    const index = this.#current;
    const url = this.#urls[index];
    const controller = new AbortController();
    const abort = () => controller.abort();
    // Only the time spent waiting for the server counts, so a slow consumer causes no timeout.
    /** @template T @param {Promise<T>} operation */
    const timed = async (operation) => {
      const cancelTimeout = startTimer(Math.min(seconds, RESPONSE_SECONDS), () => controller.abort(new Error('timed out')));
      try {
        return await operation;
      } catch (error) {
        const { message, code } = /** @type {any} */ (error).cause ?? error;
        if (NOT_SENT.includes(code)) throw new RelayError(`Cannot connect to ${url}: ${code}`, 0, 'unreachable');
        throw new RelayError(`No response from ${url}: ${message}`, 0, 'no-response');
      } finally {
        cancelTimeout();
      }
    };
    stop?.addEventListener('abort', abort);
    try {
      const request = new Request(url + path, { headers: this.#headers, ...init, redirect: 'manual' });
      const response = await timed((mustAvoidProxy(url) ? fetchDirectly : fetch)(request, { signal: controller.signal }));
      if (!response.ok) {
        // The error page of a proxy is not JSON.
        /** @type {any} */
        const problem = await timed(response.json()).catch(() => null);
        const message = problem?.message ?? `The server responded with ${response.status}.`;
        const error = new RelayError(message, response.status, problem?.code, Number(response.headers.get('Retry-After')) || 0);
        // Only wrs itself can promise that nothing has changed. A proxy also sends 500 or 503 after it has forwarded the request.
        if (response.status >= 500 && !(response.headers.get('Content-Type')?.startsWith('application/problem+json') && problem?.message)) error.isUncertain = true;
        throw error;
      }
      const reader = response.body?.getReader();
      const decoder = new TextDecoder();
      while (reader) {
        const { done, value } = await timed(reader.read());
        if (done) break;
        yield decoder.decode(value, { stream: true });
      }
    } catch (error) {
      if (error instanceof RelayError && error.isTemporary) this.#current = (index + 1) % this.#urls.length;
      throw error;
    } finally {
      stop?.removeEventListener('abort', abort);
      abort();
    }
  }
}
