// Requests to the nodes of a cluster, and the rules for retrying them.
import { toJson } from '../src/json.js';
import { checkSegment } from '../src/segments.js';
import { now, sleep } from './clock.js';
import { Endpoint } from './endpoint.js';
import { PublisherPool } from './keys.js';
import {
  BadName,
  ForeignResponse,
  RelayError,
  hasExpectedBody,
  parseJson,
  refusal,
  unexpectedBody,
} from './responses.js';
import { UploadRate, mayCauseTimeout } from './upload-rate.js';
import { isList, optional, toText, toUrl } from './values.js';

export { RelayError };

/** @import { Exchange } from './internal.js' */
/** @import { Fetch } from './types.js' */
/** @import { Needs } from './responses.js' */

// The server gives up on its storage and on other nodes after 10 seconds.
const RESPONSE_SECONDS = 15;
// The server responds to a change of many tasks only after its last step.
const BULK_SECONDS = 600;
const PROBE_SECONDS = 5;
const BACKOFF_SECONDS_MIN = 0.1;
const BACKOFF_SECONDS_MAX = 5;
// A loop retries every few seconds, and a worker has one for each lease.
const REPEAT_WARNING_MS = 60_000;

export const warn = (/** @type {unknown[]} */ ...parts) => console.warn('wrs-client:', ...parts);
export const checkName = (/** @type {unknown} */ text) => checkSegment(text, BadName);
export const encodeSegment = (/** @type {unknown} */ text) =>
  encodeURIComponent(checkName(text)).replaceAll('%3A', ':');
export const channelPath = (/** @type {string[]} */ ...segments) =>
  `/channels/${segments.map(encodeSegment).join('/')}`;

/** Formats seconds for a request. @param {number} [seconds] */
export const duration = (seconds) => (seconds === undefined ? undefined : `${Math.round(seconds * 1000)}ms`);

/** A request body that is already encoded. */
export class JsonText {
  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }
}

/** A request body that publishes each value as a message. */
export class JsonLines extends JsonText {
  /** @param {unknown[]} values */
  constructor(values) {
    super(values.map((value) => toJson(value)).join('\n'));
  }
}

/** Logs why a loop retries, unless `Http` is responsible for that. @param {string} text @param {RelayError} error */
export function warnOfRetry(text, error) {
  if (!(error instanceof ForeignResponse && error.isTemporary)) warn(`${text}: ${error.message}`);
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
    const delay = (this.#ceiling * (1 + Math.random())) / 2;
    this.#ceiling = Math.min(this.#ceiling * 2, BACKOFF_SECONDS_MAX);
    return Math.max(delay, error.retryAfter);
  }
}

/** @param {Exchange} exchange @param {string} url @param {any} cause */
function networkError({ isUnsent }, url, { code, message }) {
  return isUnsent
    ? new RelayError(`Cannot connect to ${url}: ${code ?? message}`, 0, 'unreachable')
    : new RelayError(`No response from ${url}: ${message}`, 0, 'no-response');
}

/** Returns a function that closes `exchange`. `stop` closes it earlier. @param {Exchange} exchange @param {AbortSignal} [stop] */
function closerOf(exchange, stop) {
  const close = () => {
    stop?.removeEventListener('abort', close);
    exchange.close();
  };
  stop?.addEventListener('abort', close);
  return close;
}

/** Sends requests to one node, and moves on to the next after a temporary failure. */
export class Http {
  /** @readonly */
  publishers = new PublisherPool();
  #endpoints;
  /** @type {Record<string, string>} */
  #headers = { 'content-type': 'application/json' };
  #retryFor;
  #current = 0;
  #uploadRate = new UploadRate();
  /** When a foreign response may be logged again, by node and status. @type {Map<string, number>} */
  #quietUntil = new Map();

  /** @param {unknown} url @param {string | undefined} token @param {number} retryFor @param {Fetch} [fetch] */
  constructor(url, token, retryFor, fetch) {
    token = optional(toText)('token', token);
    const urls = (isList(url) ? [...url] : [url]).map((each) => toUrl('url', each).replace(/\/+$/, ''));
    if (!urls.length || !urls.every((each) => /^https?:\/\//.test(each) && URL.canParse(each))) {
      throw new TypeError('Expected one or more URLs that start with http:// or https://.');
    }
    if (token && /[^\t -~]/.test(token.trim())) {
      throw new TypeError('The token can have only printable ASCII characters.');
    }
    this.#endpoints = urls.map((each) => new Endpoint(each, fetch));
    if (token) this.#headers.authorization = `Bearer ${token.trim()}`;
    this.#retryFor = retryFor;
  }

  get nodeCount() {
    return this.#endpoints.length;
  }

  get retryFor() {
    return this.#retryFor;
  }

  /** Tells a slow link from a silent node. A proxy responds with 5xx for the latter. @param {number} index @param {number} seconds @param {AbortSignal} [stop] */
  async #responds(index, seconds, stop) {
    const exchange = this.#endpoints[index].open({ method: 'GET', path: '/healthz', headers: this.#headers });
    const close = closerOf(exchange, stop);
    try {
      while (!exchange.isDone) await exchange.read(seconds);
      return exchange.status < 500;
    } catch {
      return false;
    } finally {
      close();
    }
  }

  /**
   * Makes one attempt, and returns the body of the response. `stop` abandons it. Warnings that match `expected` are not logged.
   * `inLoop` makes a proxy's responses during an outage temporary.
   * @param {string} method @param {string} path @param {unknown} [body] @param {{ key?: string, stop?: AbortSignal, timeout?: number, isBulk?: boolean, expected?: RegExp, needs?: Needs, inLoop?: boolean }} [options]
   */
  async send(method, path, body, options = {}) {
    const { key, stop, timeout = RESPONSE_SECONDS, isBulk, expected, needs = 'success', inLoop } = options;
    const index = this.#current;
    const { url } = this.#endpoints[index];
    const json = body instanceof JsonText ? body.text : body === undefined ? body : toJson(body);
    let headers = key ? { ...this.#headers, 'idempotency-key': key } : this.#headers;
    if (body instanceof JsonLines) headers = { ...headers, 'content-type': 'application/x-ndjson' };
    const exchange = this.#endpoints[index].open({ method, path, headers, body: json });
    const close = closerOf(exchange, stop);
    const silenceSeconds = isBulk ? BULK_SECONDS : Math.min(timeout, RESPONSE_SECONDS);
    const size = Buffer.byteLength(json ?? '');
    const uploadSeconds = this.#uploadRate.secondsFor(size);
    const startedAt = now();
    let text = '';
    try {
      text = await exchange.read(silenceSeconds + uploadSeconds);
      while (!exchange.isDone) text += await exchange.read(silenceSeconds);
    } catch (cause) {
      const error = this.#failed(
        index,
        exchange.status >= 300 ? refusal(exchange, text, method, url + path) : networkError(exchange, url, cause),
        inLoop,
      );
      // A timer can fire slightly early.
      const isTimeout = now() - startedAt > silenceSeconds * 1000 + uploadSeconds * 900;
      if (isTimeout && mayCauseTimeout(size) && !stop?.aborted) {
        close();
        if (await this.#responds(index, Math.min(silenceSeconds, PROBE_SECONDS), stop)) {
          this.#uploadRate.onTimeout(size, uploadSeconds);
        }
      }
      throw error;
    } finally {
      close();
    }
    const { status } = exchange;
    if (status >= 300) throw this.#failed(index, refusal(exchange, text, method, url + path), inLoop);
    const result = needs === 'json' && (status === 204 || method === 'HEAD') ? {} : parseJson(text);
    if (!hasExpectedBody(result, needs)) {
      throw this.#failed(index, unexpectedBody(status, method, url + path), inLoop);
    }
    this.#uploadRate.onResponse(size, (now() - startedAt) / 1000);
    for (const warning of result?.warnings ?? []) {
      if (!expected?.test(warning)) warn(`${method} ${path}: ${warning}`);
    }
    return result;
  }

  /** @param {string} method @param {string} path @param {unknown} [body] @param {{ repeatable?: boolean, stop?: AbortSignal, needs?: Needs, inLoop?: boolean }} [options] */
  request(method, path, body, { repeatable, stop, needs, inLoop } = {}) {
    return this.retry(() => this.send(method, path, body, { needs, inLoop }), { repeatable, stop });
  }

  /**
   * Repeats `attempt` after temporary failures. After an unknown outcome, it must be `repeatable`. The time limit counts from `since`, and ends by `until`.
   * @template T @param {() => Promise<T>} attempt @param {{ repeatable?: boolean, since?: number, until?: number, stop?: AbortSignal }} [options]
   */
  async retry(attempt, { repeatable = true, since = now(), until = Infinity, stop } = {}) {
    let deadline = Math.min(since + this.#retryFor * 1000, until);
    const backoff = new Backoff();
    let uncertain;
    for (;;) {
      const countsUntil = now() + RESPONSE_SECONDS * 1000;
      try {
        return await attempt();
      } catch (caught) {
        const error = temporary(caught);
        if (error.isUncertain) uncertain = error;
        // A large request waits longer for a silent node, which must not use up the time for trying another.
        deadline = Math.min(deadline + Math.max(0, now() - countsUntil), until);
        const delay = backoff.after(error);
        // A later 503 must not hide that an earlier attempt may have taken effect.
        if ((uncertain && !repeatable) || now() + delay * 1000 > deadline) throw uncertain ?? error;
        await sleep(delay, stop);
        if (stop?.aborted) throw uncertain ?? error;
      }
    }
  }

  /** The JSON objects of a streaming response, for a loop that reconnects. @param {string} path @param {AbortSignal} [stop] */
  async *stream(path, stop) {
    const index = this.#current;
    const { url } = this.#endpoints[index];
    const exchange = this.#endpoints[index].open({ method: 'GET', path, headers: this.#headers });
    const close = closerOf(exchange, stop);
    let partial = '';
    let hasReadFrame = false;
    let isFrame = true;
    try {
      while (isFrame && !exchange.isDone) {
        // Only the time spent waiting for the server counts, so a slow consumer causes no timeout.
        const text = await exchange.read(RESPONSE_SECONDS);
        const lines = exchange.status >= 300 ? [text] : text.split('\n');
        lines[0] = partial + lines[0];
        partial = lines.pop() ?? '';
        for (const line of lines) {
          const frame = parseJson(line);
          // A gateway's own JSON, such as {"status":"ok"}, is neither an event nor a message.
          isFrame =
            typeof frame === 'object' && frame !== null && (hasReadFrame || 'event' in frame || 'type' in frame);
          if (!isFrame) break;
          hasReadFrame = true;
          yield frame;
        }
      }
    } catch (cause) {
      if (exchange.status < 300) throw this.#failed(index, networkError(exchange, url, cause));
    } finally {
      close();
    }
    if (exchange.status >= 300) throw this.#failed(index, refusal(exchange, partial, 'GET', url + path), true);
    if (!hasReadFrame) throw this.#failed(index, unexpectedBody(exchange.status, 'GET', url + path), true);
  }

  /**
   * Returns `error`, and leaves the node `index` if it is temporary. Only a long-running loop waits for the end of a proxy's 404 or 500.
   * Other calls fail at once, as tests that mock them expect.
   * @param {number} index @param {RelayError} error
   */
  #failed(index, error, inLoop = false) {
    if (inLoop && error instanceof ForeignResponse) {
      error.isTemporary ||= error.isOutage;
      const key = `${index} ${error.status}`;
      if (error.isTemporary && now() >= (this.#quietUntil.get(key) ?? -Infinity)) {
        this.#quietUntil.set(key, now() + REPEAT_WARNING_MS);
        warn(`Retrying: ${error.message}`);
      }
    }
    if (error.isTemporary) this.#current = (index + 1) % this.#endpoints.length;
    return error;
  }
}
