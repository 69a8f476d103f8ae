// The address of one node, and the choice of the HTTP client for each request to it.
import { fetchDirectly, isDirect, mustAvoidProxy } from './direct.js';
import { dispatch } from './dispatcher-exchange.js';
import { findDispatcher } from './dispatcher.js';
import { FetchExchange } from './fetch-exchange.js';

/** @import { Exchange, HttpRequest } from './internal.js' */
/** @import { Fetch } from './types.js' */

/** A path that the URL parser would not change. */
const PLAIN_PATH = /^[\w/:?&=~-]*$/;

export class Endpoint {
  #url;
  #origin;
  #basePath;
  #fetch;
  #mustAvoidProxy;

  /** @param {string} url Has no slash at its end. @param {Fetch} [fetch] The application's choice. */
  constructor(url, fetch) {
    const { origin, hostname, pathname, username, password, search, hash } = new URL(url);
    if (username || password || search || hash) {
      throw new TypeError(
        'The URL cannot have credentials, a query or a fragment. Pass the token as the second argument.',
      );
    }
    this.#url = url;
    this.#origin = origin;
    this.#basePath = pathname.replace(/\/$/, '');
    this.#fetch = fetch;
    this.#mustAvoidProxy = mustAvoidProxy(hostname);
  }

  get url() {
    return this.#url;
  }

  /** @param {HttpRequest} request @returns {Exchange} */
  open(request) {
    if (this.#fetch) return new FetchExchange(this.#fetch, this.#url + request.path, request);
    const dispatcher = findDispatcher();
    if (this.#mustAvoidProxy && !isDirect(dispatcher)) {
      return new FetchExchange(fetchDirectly, this.#url + request.path, request);
    }
    return dispatcher
      ? dispatch(dispatcher, this.#origin, this.#target(request.path), request)
      : new FetchExchange(fetch, this.#url + request.path, request);
  }

  /** @param {string} path */
  #target(path) {
    if (PLAIN_PATH.test(path)) return this.#basePath + path;
    const { pathname, search } = new URL(this.#url + path);
    return pathname + search;
  }
}
