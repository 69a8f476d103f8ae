// One HTTP request of `join` that publishes one or more messages. A retry repeats the whole request with the same idempotency key.
import { urlOf } from '../endpoint.js';
import { foreignFailure, isSuccess, parse, request, responseTimeout } from '../http.js';
import { sizeOf } from '../payload.js';

// Small requests use `keepalive`, so that the browser completes them after the page unloads. It rejects such requests once those in
// flight exceed 64 KiB in total. This is the share of all channels, in characters of up to three bytes.
const KEEPALIVE_SIZE_MAX = 15_000;

/** The total size of the `keepalive` requests in flight, on all channels. */
let keepaliveSize = 0;

/** Whether a message can be one line of a request, where the server strips a byte-order mark. @param {unknown} data */
const isLine = (data) => typeof data === 'string' && !/^$|^\ufeff|\n|\r$/.test(data);

export class Batch {
  #isRetry = false;

  /** Takes the leading text messages, or else a single message. @param {(string | Blob)[]} candidates */
  constructor(candidates) {
    const end = candidates.findIndex((data) => !isLine(data));
    /** @readonly */
    this.messages = end < 0 ? candidates : candidates.slice(0, end || 1);
  }

  /** Returns the receipt, which is empty on an `echo` channel. @param {import('../internal.js').Endpoint} endpoint @param {{ key: string, resent?: number }} stamp */
  async post(endpoint, { key, resent }) {
    const [first] = this.messages;
    const [body, type] =
      this.messages.length > 1
        ? [this.messages.join('\n'), 'application/x-ndjson']
        : typeof first === 'string'
          ? // The server removes one byte order mark.
            [first.replace(/^\ufeff/, '$&$&'), 'text/plain']
          : [first, 'application/octet-stream'];
    const size = sizeOf(body);
    // A retry does without `keepalive`, because the page's other requests may have used up the quota.
    const keepalive = !this.#isRetry && keepaliveSize + size < KEEPALIVE_SIZE_MAX;
    const headers = { 'Content-Type': type, 'Idempotency-Key': key };
    this.#isRetry = true;
    if (keepalive) keepaliveSize += size;
    try {
      const url = urlOf(endpoint, 'messages', { keys: 'strict', resent: resent ?? [] });
      const response = await request(url, endpoint.token, {
        method: 'POST',
        body,
        headers,
        keepalive,
        signal: responseTimeout(size),
      });
      // The browser counts a request towards the quota until its response has been read.
      const text = await response.text();
      const result = parse(text);
      if (isSuccess(result)) return result.data ?? {};
      // An `echo` channel returns the request.
      if (text.trim() === (await new globalThis.Response(body).text()).trim()) return {};
      throw foreignFailure(response);
    } finally {
      if (keepalive) keepaliveSize -= size;
    }
  }
}
