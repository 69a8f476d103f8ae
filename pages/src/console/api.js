// Requests to the public HTTP API. Paths are relative, because a proxy may serve the page below a path of its own.

import { apiToken } from './session.js';

const TIMEOUT_MS = 15000;
// A link to the console can name any channel or task. The browser resolves dots, and some proxies decode slashes.
const NOT_ONE_SEGMENT = /\/\.{0,2}(\/|%3b|$)|%(25)*(2f|5c)|%(25)+2e/i;

/**
 * @typedef {object} RequestOptions
 * @property {string} [method]
 * @property {Record<string, string | number | undefined>} [query] Empty values are omitted.
 * @property {object} [body] Sent as JSON.
 * @property {string} [text] Sent as it is, in place of `body`.
 * @property {string} [key] An idempotency key.
 * @property {number} [timeout] In milliseconds.
 * @property {AbortSignal} [signal]
 * @property {string | null} [token] Replaces the session's API token.
 */

/** A response with an error status. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   * @param {string} [code]
   */
  constructor(status, message, code) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/**
 * @param {unknown} error
 * @param {number[]} statuses
 */
export const hasStatus = (error, ...statuses) => error instanceof ApiError && statuses.includes(error.status);

/** @param {unknown} error Whether the same request would fail again. */
export const isPermanent = (error) => error instanceof ApiError && error.status < 500 && error.status !== 429;

/** @param {unknown} error Whether the channel does not exist. */
export const isAbsent = (error) => error instanceof ApiError && error.code === 'no-channel';

/** @param {unknown} error */
export const describe = (error) => error instanceof ApiError ? error.message : 'The node is not responding.';

/** @param {string[]} segments */
export const path = (...segments) => segments.map(encodeURIComponent).join('/');

/** @param {RequestOptions['query']} query */
export function queryString(query = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  return given.length ? `?${given.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join('&')}` : '';
}

/**
 * @param {string} resource
 * @param {RequestOptions} options
 */
export async function send(resource, { method, query, body, text, key, signal, token = apiToken() }) {
  if (NOT_ONE_SEGMENT.test(resource)) throw new ApiError(400, 'A name or id must be one path segment, without a slash or a backslash.');
  const headers = new Headers(token ? { Authorization: `Bearer ${token}` } : {});
  if (body) headers.set('Content-Type', 'application/json');
  if (key) headers.set('Idempotency-Key', key);
  const response = await fetch(resource + queryString(query), { method, headers, body: body ? JSON.stringify(body) : text, cache: 'no-store', signal });
  if (response.ok) return response;
  const problem = await response.json().catch(() => null);
  throw new ApiError(response.status, problem?.detail ?? `The request for /${resource} returned ${response.status}.`, problem?.code);
}

/**
 * Returns the body of the response as text.
 * @param {string} resource
 * @param {RequestOptions} options
 */
export async function requestText(resource, options = {}) {
  const timeout = AbortSignal.timeout(options.timeout ?? TIMEOUT_MS);
  const signal = options.signal ? AbortSignal.any([options.signal, timeout]) : timeout;
  return (await send(resource, { ...options, signal })).text();
}

/**
 * Keeps the digits of numbers that a double would round, such as 64-bit ids. `JSON.stringify` writes them back unchanged.
 * @param {string} text
 */
export function parseJson(text) {
  const { parse, rawJSON } = /** @type {any} */ (JSON);
  /** @type {(key: string, value: unknown, context: { source: string }) => unknown} */
  const keepDigits = (_key, value, { source }) => typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER ? rawJSON(source) : value;
  return parse(text, rawJSON && keepDigits);
}

/**
 * Returns the body of the response, parsed as JSON.
 * @template T
 * @param {string} resource
 * @param {RequestOptions} options
 * @returns {Promise<{ data: T, missing?: string[] }>}
 */
export async function request(resource, options = {}) {
  return parseJson(await requestText(resource, options));
}
