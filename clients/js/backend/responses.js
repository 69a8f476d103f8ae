// The errors of requests. It tells the responses of wrs from those of a proxy in front of it.

/** @import { Exchange } from './internal.js' */
/** @typedef {'json' | 'success' | 'data'} Needs What the body of a success must have. `success` is the `message` of wrs, and `data` is the field of that name. */

const QUOTED_CHARS_MAX = 200;

export class RelayError extends Error {
  name = 'RelayError';
  /** @type {Map<string, RelayError>} */
  failed = new Map();
  /** @type {import('./types.js').RelayError['results']} */
  results = [];
  /** @type {string | null} */
  group = null;

  /** @param {string} message @param {string | null} code */
  constructor(message, status = 0, code = null, retryAfter = 0) {
    super(message);
    this.status = status;
    this.code = code;
    this.retryAfter = retryAfter;
    // A request gets 408 if the event loop was blocked between its connect and its write.
    this.isTemporary = [0, 408, 429, 502, 503, 504].includes(status);
    this.isUncertain = [502, 504].includes(status) || code === 'no-response' || code === 'outcome-unknown';
  }
}

/** Looks like the server's refusal, so that one `catch` covers all invalid names. */
export class BadName extends RelayError {
  /** @param {string} message */
  constructor(message) {
    super(message, 400, 'bad-name');
  }
}

/** A response that is not from wrs, and therefore says nothing about a channel, a task or a lease. */
export class ForeignResponse extends RelayError {
  /** Whether a proxy may respond like this while wrs restarts. Traefik sends 404, Cloudflare 521, and Caddy 200. */
  get isOutage() {
    return this.status < 300 || this.status === 404 || this.status >= 500;
  }
}

/** Removes a URL's credentials and query, and everything from a token on. A gateway's message can repeat the request. @param {string} text */
const withoutSecrets = (text) => text.replace(/(?<=\/\/)[^/?#]*@|(?<=\/tokens\/).*|(?<=Bearer).*|[?#].*/g, '');

/** @param {number} status @param {string} method @param {string} url */
const describeForeign = (status, method, url) =>
  `The response ${status} to ${method} ${withoutSecrets(url)} is not from wrs`;

/** Returns `undefined` unless `text` is JSON. @param {string} text */
export function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

const asText = (/** @type {unknown} */ value) => (typeof value === 'string' ? value : null);

/** The error for a response without success. @param {Exchange} exchange @param {string} body @param {string} method @param {string} url */
export function refusal(exchange, body, method, url) {
  const { status } = exchange;
  const problem = parseJson(body);
  const [message, code] = [asText(problem?.message), asText(problem?.code)];
  const retryAfter = Number(exchange.header('retry-after')) || 0;
  // wrs sends both, but not always a `code`. The JSON of a gateway often has one of the two.
  if (message && exchange.header('content-type')?.startsWith('application/problem+json')) {
    return Object.assign(new RelayError(message, status, code, retryAfter), { group: asText(problem.group) });
  }
  const location = status < 400 && exchange.header('location');
  let text = describeForeign(status, method, url);
  if (location) text += `. It redirects to ${withoutSecrets(location)}`;
  else text += message ? `: ${withoutSecrets(message).slice(0, QUOTED_CHARS_MAX)}` : '.';
  const error = new ForeignResponse(text, status, code, retryAfter);
  // Only wrs itself can promise that nothing has changed. A proxy also sends 500 or 503 after it has forwarded the request.
  if (status >= 500) error.isUncertain = true;
  return error;
}

/** Whether a parsed body is what wrs would send. @param {any} body @param {Needs} needs */
export function hasExpectedBody(body, needs) {
  if (needs === 'success') return /^Success/.test(body?.message);
  return (needs === 'data' ? body?.data : body) !== undefined;
}

/** The error for a success without the body that wrs would send. @param {number} status @param {string} method @param {string} url */
export function unexpectedBody(status, method, url) {
  const text = `${describeForeign(status, method, url)}, or the route does not return JSON.`;
  return Object.assign(new ForeignResponse(text, status), { isUncertain: true });
}
