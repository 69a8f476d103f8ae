// Passes the backends' requests to the real server, and moves what depends on its clock to the simulated one: the times of messages, the wait
// for a task, and the expiry of leases.

import { EventEmitter, once } from 'node:events';
import { SETTINGS } from '../users.mjs';
import { send } from './line.mjs';

const LEASE_MS = 30_000;
const HEADERS = { authorization: `Bearer ${SETTINGS.WRS_AUTH_TOKEN}`, 'content-type': 'application/json' };

export class ServerTime {
  #origin;
  #onAppend;
  #lastAppends = new Map();
  /** The timer of each lease, by its path. */
  #leases = new Map();
  #queue = new EventEmitter();
  #mayHaveTasks = false;

  constructor(origin, onAppend) {
    this.#origin = origin;
    this.#onAppend = onAppend;
  }

  manage(method, path, body) {
    return this.exchange(this.#origin + path, { method, headers: HEADERS, body: JSON.stringify(body) });
  }

  expireLeases() {
    for (const path of this.#leases.keys()) this.#expire(path);
  }

  async exchange(url, request) {
    const { pathname } = new URL(url);
    if (pathname.endsWith('/leases')) return this.#lease(url, pathname, request);
    const [, lease, action] = /^(.*\/leases\/.*)\/(\w+)$/.exec(pathname) ?? [];
    if (action === 'extend' && this.#leases.has(lease)) {
      this.#extend(lease);
      return { status: 200, text: '{}' };
    }
    clearTimeout(this.#leases.get(lease));
    this.#leases.delete(lease);
    const response = await send(url, action === 'nack' ? { ...request, body: '{"delay":"0s"}' } : request);
    if (action === 'nack' || (!action && request.method === 'POST' && `${pathname}${request.body}`.includes('jobs:'))) {
      this.#mayHaveTasks = true;
      this.#queue.emit('task');
    }
    const [, stream] = /(stream:[^/]+)\/messages$/.exec(pathname) ?? [];
    if (!stream || response.status >= 300) return response;
    if (request.method === 'GET') return { ...response, text: response.text.replace(/"time":\d+/g, `"time":${this.#lastAppends.get(stream) ?? Date.now()}`) };
    this.#lastAppends.set(stream, Date.now());
    this.#onAppend(stream, JSON.parse(request.body).events ?? []);
    return response;
  }

  async #lease(url, path, request) {
    // The worker asks again, which it cannot do if it has crashed meanwhile.
    if (!this.#mayHaveTasks) return once(this.#queue, 'task').then(() => ({ status: 200, text: '{"data":[]}' }));
    this.#mayHaveTasks = false;
    const response = await send(url, { ...request, body: JSON.stringify({ ...JSON.parse(request.body), wait: '0s', for: '1h' }) });
    for (const { lease } of JSON.parse(response.text).data) this.#extend(`${path}/${lease}`);
    return response;
  }

  #extend(path) {
    clearTimeout(this.#leases.get(path));
    this.#leases.set(path, setTimeout(() => this.#expire(path), LEASE_MS));
  }

  #expire(path) {
    this.manage('POST', `${path}/nack`);
  }
}
