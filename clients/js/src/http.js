// HTTP requests and event streams.
import { STREAM_CLOSED, failure } from './errors.js';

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

/** Sends a request. Throws with the server's reason if it fails. @param {string} url @param {string | null} token @param {RequestInit} options */
export async function request(url, token, options) {
  const headers = new Headers(options.headers);
  if (token) headers.set('Authorization', `Bearer ${token}`);
  const response = await fetch(url, { cache: 'no-store', ...options, headers });
  if (response.ok) return response;
  // The error page of a proxy has no `status` field, so it is never final.
  const { detail, status, code } = await response.json().catch(() => ({}));
  throw failure(detail ?? `HTTP status ${response.status}`, {
    status: response.status,
    code,
    isFinal: FINAL_STATUSES.includes(status),
  });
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
  if (status === 204) return onEvent('close', { code: STREAM_CLOSED }, '');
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
