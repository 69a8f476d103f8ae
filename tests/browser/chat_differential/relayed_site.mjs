// The site under test: `chatTransport` and `chatRoute` on a real server.

import { once } from 'node:events';
import { setImmediate } from 'node:timers/promises';
import { chatTransport } from '../../../clients/js/ai/index.js';
import { Relay } from '../../../clients/js/backend/index.js';
import { createClient } from '../../../clients/js/store/index.js';
import { holdTime, sleep } from '../chat_model/clock.mjs';
import { Line, send, toResponse } from '../chat_model/line.mjs';
import { SETTINGS, sign } from '../users.mjs';

const LATENCY_SECONDS = 0.01;

let users = 0;
let isPingDue = false;

class PageLine extends Line {
  #socket;

  openSocket(...address) {
    return this.#socket = super.openSocket(...address);
  }

  /** Stops the time until the pages have what the server has sent them. The server has one thread, so one ping serves all pages. */
  async drain() {
    if (isPingDue || this.#socket?.readyState !== 1) return;
    const release = holdTime();
    isPingDue = true;
    await setImmediate();
    isPingDue = false;
    this.#socket.ping();
    await once(this.#socket, 'pong').finally(release);
  }
}

export class RelayedSite {
  isOffline = false;
  #pageLine;
  #backendLine;
  #client;
  #route;
  #chat;
  #unsync;

  constructor({ chatRoute, memoryStore }, run, origin) {
    const user = `user${++users}`;
    this.#pageLine = new PageLine(origin, { transport: 'websocket' });
    this.#backendLine = new Line(origin, { exchange: (...request) => send(...request).finally(() => this.#pageLine.drain()) });
    this.#route = chatRoute({ relay: new Relay(this.#backendLine.url, SETTINGS.WRS_AUTH_TOKEN), store: memoryStore(), user: () => user, run });
    this.#client = createClient({ url: this.#pageLine.url, token: sign(user) });
    this.transport = chatTransport(this.#client, { fetch: (url, init) => this.#fetch(url, init) });
  }

  open(chat) {
    this.#chat = chat;
    this.#unsync = this.transport.sync(chat);
  }

  close() {
    this.#unsync();
    this.#client.close();
    this.#pageLine.remove();
    this.#backendLine.remove();
  }

  hideAll() {
    this.#chat.messages = [];
  }

  stop() {
    return this.transport.stop(this.#chat.id);
  }

  onFinish() {}

  async #fetch(url, { method, body }) {
    if (this.isOffline && method === 'POST') throw new TypeError('Failed to fetch');
    await sleep(LATENCY_SECONDS);
    const response = await this.#route[method]({ url: `http://localhost${url}`, body: [Buffer.from(body ?? '')] });
    await sleep(LATENCY_SECONDS);
    return toResponse({ status: response.status, text: await response.text() });
  }
}
