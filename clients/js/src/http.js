// HTTP requests and event streams.
import { UNREACHABLE, failure } from './errors.js';

/** @import { Fields } from './internal.js' */

// Statuses that a retry cannot fix, if they come from the server. Others may be temporary.
const FINAL_STATUSES = [400, 401, 403, 404, 410];
// The timeout of a request is a fixed time, plus the upload time at the lowest rate that the server accepts.
const RESPONSE_MS = 30_000;
const SLOW_BYTES_PER_MS = 2;

/** How long a request's body may take to upload, because `fetch` does not report its progress. @param {number} size */
export const uploadMs = (size) => Math.ceil(size / SLOW_BYTES_PER_MS);

/** @param {number} size The size of the request's body. */
export const responseTimeout = (size) => AbortSignal.timeout(RESPONSE_MS + uploadMs(size));

/**
 * The error for a response that a proxy has sent, which says nothing about a channel or a token, and is never final.
 * A proxy responds with 404 while it has no route to wrs. Like the 503 of wrs, that is temporary and has changed nothing.
 * @param {Response} response
 */
export const foreignFailure = ({ status, ok }) =>
  failure(
    `The response ${status} is not from wrs.`,
    status === 404 ? { status: 503, code: UNREACHABLE } : { status: ok ? 0 : status },
  );

/** Returns `{}` unless `text` is JSON. @param {string} text @returns {Fields} */
export function parse(text) {
  try {
    return JSON.parse(text) ?? {};
  } catch {
    return {};
  }
}

/** Sends a request. Throws with the server's reason if it fails. @param {string} url @param {string | null} token @param {RequestInit} options */
export async function request(url, token, options) {
  const headers = new Headers(options.headers);
  if (token) headers.set('Authorization', `Bearer ${token}`);
  const response = await fetch(url, { cache: 'no-store', ...options, headers });
  if (response.ok) return response;
  const { status } = response;
  const { message, code } = await response.text().then(parse, () => parse(''));
  // The JSON of a gateway often has one of the two.
  if (!message || !response.headers.get('Content-Type')?.startsWith('application/problem+json')) {
    throw foreignFailure(response);
  }
  throw failure(message, { status, code, isOwn: true, isFinal: FINAL_STATUSES.includes(status) });
}

/** Whether a body is a success of wrs. A proxy can respond with 200 too, for example with the application's start page. @param {Fields} body */
export const isSuccess = ({ message }) => /^Success: /.test(message);

/** Returns the JSON of a success, or throws if that is not from wrs. @param {Response} response @param {() => void} [onBytes] */
export async function readSuccess(response, onBytes = () => {}) {
  const body = parse(await readText(response, onBytes));
  // The message of a batch explains its first failure instead.
  if (isSuccess(body) || (body.failed > 0 && Array.isArray(body.data))) return body;
  throw foreignFailure(response);
}

/** Passes on the text of a body as it arrives. @param {ReadableStream<Uint8Array>} body @param {(text: string) => void} onText */
async function readParts(body, onText) {
  const reader = body.getReader();
  const decoder = new TextDecoder();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    onText(decoder.decode(value, { stream: true }));
  }
}

/** Like `response.text()`, and reports progress. @param {Response} response @param {() => void} onBytes */
export async function readText(response, onBytes) {
  // The `fetch` of React Native has no streams.
  if (!response.body?.getReader) return response.text();
  let text = '';
  await readParts(response.body, (part) => {
    text += part;
    onBytes();
  });
  return text;
}

/**
 * Reads an event stream to its end. Each event's data must be one line of JSON, after its name and id.
 * @param {Response} response @param {(name: string, fields: Fields, id: string) => void} onEvent Gets the name without `wrs.`.
 * @param {() => void} onBytes
 */
export async function readEvents({ body, status }, onEvent, onBytes) {
  // wrs responds with 204 at the end of a closed stream, but so can a proxy. The next transport finds out which it was.
  if (status === 204) return;
  let text = '';
  let name = '';
  let id = '';
  await readParts(/** @type {ReadableStream} */ (body), (part) => {
    onBytes();
    text += part;
    if (!part.includes('\n')) return;
    const lines = text.split('\n');
    text = lines.pop() ?? '';
    for (const line of lines) {
      const data = line.slice(line.indexOf(' ') + 1);
      if (!line) name = id = '';
      else if (line.startsWith('event:')) name = data.slice(4);
      else if (line.startsWith('id:')) id = data;
      else if (line.startsWith('data:')) onEvent(name, JSON.parse(data), id);
    }
  });
}
