// The network between one tab or backend and the real server. Importing this module replaces `fetch`, its classes and `WebSocket`.

import http from 'node:http';
import { Readable } from 'node:stream';
import { WebSocket } from 'ws';
import { holdTime } from './clock.mjs';

const agent = new http.Agent({ keepAlive: true });
const lines = new Map();
let lastId = 0;

/** Sends a request to the server. An event stream is returned as `stream`, and any other body as `text`. */
export function send(url, { method, headers, body }) {
  const release = holdTime();
  return new Promise((resolve, reject) => {
    http.request(url, { method, headers, agent }, (response) => {
      const head = { status: response.statusCode, headers: response.headers };
      if (head.headers['content-type']?.startsWith('text/event-stream')) return response.once('readable', () => resolve({ ...head, stream: response }));
      let text = '';
      response.setEncoding('utf8').on('data', (piece) => { text += piece; }).on('end', () => resolve({ ...head, text })).on('error', reject);
    }).on('error', reject).end(body);
  }).finally(release);
}

/** Has what the clients use of a `Response`, whose streams would take most of a seed's time. */
export function toResponse({ status, headers = {}, text, stream }) {
  const pieces = [Buffer.from(text ?? '')].values();
  const body = stream ? Readable.toWeb(stream) : { getReader: () => ({ read: async () => pieces.next() }) };
  return { ok: status < 300, status, body, headers: { get: (name) => headers[name.toLowerCase()] ?? null }, text: async () => text, json: async () => JSON.parse(text) };
}

export class Line {
  #id = `line${++lastId}`;
  #isUp = true;
  #closers = new Set();
  #transport;
  #exchange;

  /** `exchange` replaces `send`. */
  constructor(origin, { transport, exchange = send }) {
    this.url = `${origin}/${this.#id}`;
    this.#transport = transport;
    this.#exchange = exchange;
    lines.set(this.#id, this);
  }

  setUp(isUp) {
    this.#isUp = isUp;
    if (isUp) return;
    for (const close of this.#closers) close();
    this.#closers.clear();
  }

  remove() {
    this.setUp(false);
    lines.delete(this.#id);
  }

  async fetch(url, { method = 'GET', headers, body, signal }) {
    if (!this.#isUp || this.#transport === 'websocket') throw new TypeError('fetch failed', { cause: { code: 'ECONNREFUSED' } });
    const response = await this.#exchange(url, { method, headers: Object.fromEntries(new Headers(headers)), body });
    if (response.stream) {
      const close = () => response.stream.destroy(new Error('The connection was cut.'));
      response.stream.on('error', () => {});
      this.#closers.add(close);
      signal.addEventListener('abort', close);
      if (signal.aborted || !this.#isUp) close();
    }
    return toResponse(response);
  }

  openSocket(url, protocols) {
    if (!this.#isUp || this.#transport !== 'websocket') throw new Error('WebSockets are blocked.');
    const socket = new WebSocket(url, protocols, { perMessageDeflate: false });
    // Time waits for the greeting, and for the reply to each operation.
    const releases = new Map([['hello', holdTime()]]);
    socket.send = (text) => {
      if (socket.readyState === WebSocket.OPEN) releases.set(JSON.parse(text).id, holdTime());
      WebSocket.prototype.send.call(socket, text);
    };
    socket.on('error', () => {}).on('close', () => releases.forEach((release) => release())).on('message', (data) => {
      const { id, event } = JSON.parse(data);
      releases.get(id ?? event)?.();
    });
    this.#closers.add(() => socket.terminate());
    return socket;
  }
}

function resolve(url) {
  const [, origin, id, path] = /^(\w+:\/\/[^/]+)\/(line\d+)(.*)/.exec(url);
  if (!lines.has(id)) throw new TypeError('The line was removed.');
  return [lines.get(id), origin + path];
}

globalThis.Request = function Request(url, init) {
  return { url, ...init };
};
globalThis.Response = Object.assign(function Response(text = '', { status = 200 } = {}) {
  return { status, text: async () => text };
}, { json: (value, init) => new globalThis.Response(JSON.stringify(value), init) });
globalThis.fetch = async (request, init) => {
  const [line, url] = resolve(request.url ?? request);
  return line.fetch(url, request.url ? { ...request, ...init } : init);
};
globalThis.WebSocket = function openSocket(address, protocols) {
  const [line, url] = resolve(address);
  return line.openSocket(url, protocols);
};
// With a proxy, the backend's client would not use `fetch`.
for (const name of Object.keys(process.env)) if (/^https?_proxy$/i.test(name)) delete process.env[name];
