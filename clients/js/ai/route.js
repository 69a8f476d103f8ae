// Requests to the application's route, which keeps the conversations.
import { readText, uploadMs } from '../src/http.js';

/** @import { ChatRequestOptions, UIMessage } from 'ai' */
/** @import { ChatTransportOptions } from './types.js' */
/** @import { LoadDetails } from './internal.js' */
/** @typedef {{ messages: UIMessage[], stream: string | null } & Partial<LoadDetails>} Conversation */

// The route responds before the model does. A request that never ended would keep the chat from following the conversation.
const SILENCE_MS_MAX = 60_000;

export class Route {
  #api;
  #fetch;
  #stopRequest;
  #checksRequests = false;

  /** @param {ChatTransportOptions} options */
  constructor({ api = '/api/chat', fetch: send = (url, init) => fetch(url, init), stopRequest = {} }) {
    this.#api = api;
    this.#stopRequest = toStopRequest(stopRequest, api);
    // Browsers refuse to run `fetch` as a method of another object.
    this.#fetch = (/** @type {string} */ url, /** @type {RequestInit} */ init) => send(url, init);
  }

  /** Whether the last load came from `chatRoute`, which refuses outdated requests. An application's own route may not. */
  get checksRequests() {
    return this.#checksRequests;
  }

  /**
   * Starts an answer. The result has a `revision` if the tab has shown everything before that answer.
   * @param {object} body @param {ChatRequestOptions['headers']} extraHeaders @returns {Promise<{ stream: string, revision?: string }>}
   */
  async start(body, extraHeaders) {
    const headers = new Headers(extraHeaders);
    headers.set('Content-Type', 'application/json');
    const { stream, wrs } = parse(
      await this.#request(this.#api, { method: 'POST', headers, body: JSON.stringify(body) }),
    );
    if (typeof stream !== 'string') throw new Error(`POST ${this.#api} must respond with the JSON object { stream }.`);
    return { stream, revision: wrs?.revision };
  }

  /**
   * With `previous`, `chatRoute` leaves out the leading messages that have not changed since that load. The result shares those with `previous`.
   * @param {string} chatId @param {RequestInit} init @param {{ headersMs?: number, previous?: Conversation | null }} [options]
   * @returns {Promise<Conversation>}
   */
  async load(chatId, init, { headersMs, previous } = {}) {
    const url = withQuery(this.#api, { id: chatId, 'wrs-digest': previous?.digest });
    const {
      messages,
      stream = null,
      wrs,
    } = parse(await this.#request(url, { ...init, method: 'GET', cache: 'no-store' }, headersMs));
    if (!Array.isArray(messages) || (stream !== null && typeof stream !== 'string')) {
      throw new Error(`GET ${this.#api} must respond with the JSON object { messages, stream }.`);
    }
    this.#checksRequests = Boolean(wrs);
    return { ...wrs, messages: [...(previous?.messages.slice(0, wrs?.kept ?? 0) ?? []), ...messages], stream };
  }

  /** @param {string} chatId @param {string | null} user @param {boolean} isBusy Whether a chat still shows its answer as running. */
  async stop(chatId, user, isBusy) {
    const { api, method } = this.#stopRequest;
    await this.#request(
      withQuery(api, { id: chatId, 'wrs-user': user || undefined, 'wrs-busy': isBusy ? '1' : undefined }),
      { method },
    );
  }

  /** Returns the body of a successful response, which must start within `headersMs` after the upload. @param {string} url @param {RequestInit} init */
  async #request(url, { signal, headers, ...init }, headersMs = SILENCE_MS_MAX) {
    signal?.throwIfAborted();
    const name = `${init.method} ${url.split('?')[0]}`;
    const controller = new AbortController();
    const abort = () => controller.abort(signal?.reason);
    const expire = () => controller.abort(new Error(`${name} has timed out.`));
    let timer = setTimeout(expire, headersMs + uploadMs(String(init.body ?? '').length));
    const onProgress = () => {
      clearTimeout(timer);
      timer = setTimeout(expire, SILENCE_MS_MAX);
    };
    signal?.addEventListener('abort', abort);
    try {
      // A plain object, so that a wrapper of `fetch` can spread it.
      const response = await this.#fetch(url, {
        ...init,
        headers: Object.fromEntries(new Headers(headers)),
        signal: controller.signal,
      });
      onProgress();
      const text = await readText(response, onProgress);
      if (response.ok) return text;
      const { status } = response;
      const { message = text, code } = parse(text).wrs ?? {};
      throw Object.assign(new Error(message || `${name} responded with ${status}.`), { status, code });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', abort);
    }
  }
}

/**
 * A mistake must not fall back to the default request, with which the application may delete the chat.
 * @param {NonNullable<ChatTransportOptions['stopRequest']>} option @param {string} defaultApi
 */
function toStopRequest(option, defaultApi) {
  const { api = defaultApi, method = 'DELETE', ...rest } = option;
  if (typeof option !== 'object' || Object.keys(rest).length) {
    throw new TypeError('stopRequest must be an object with the field api, method, or both.');
  }
  return { api, method };
}

/** @param {string} api @param {Record<string, string | undefined>} parameters */
function withQuery(api, parameters) {
  const pairs = Object.entries(parameters).flatMap(([name, value]) =>
    value === undefined ? [] : `${name}=${encodeURIComponent(value)}`,
  );
  return `${api}${api.includes('?') ? '&' : '?'}${pairs.join('&')}`;
}

/** The callers say what is wrong with a body that is not a JSON object. @param {string} text @returns {Record<string, any>} */
function parse(text) {
  try {
    return JSON.parse(text) ?? {};
  } catch {
    return {};
  }
}
