// The client. types.d.ts documents its methods.
import { randomUUID } from 'node:crypto';
import { Feed, follow, loadOccupancy } from './follow.js';
import { Http, RelayError, channelPath, duration, warn } from './http.js';
import { Worker, untilSignal } from './worker.js';

/** @import { FollowOptions, PublishOptions, Task, WorkOptions } from './types.js' */

/** @param {unknown} data */
function payload(data) {
  if (data instanceof ArrayBuffer) return { type: 'binary', data: Buffer.from(data).toString('base64') };
  if (ArrayBuffer.isView(data)) return { type: 'binary', data: Buffer.from(data.buffer, data.byteOffset, data.byteLength).toString('base64') };
  return { data: typeof data === 'string' ? data : JSON.stringify(data) };
}

export class Relay {
  #http;

  /** @param {string | string[]} url @param {string} [token] */
  constructor(url, token, { retryFor = 30 } = {}) {
    this.#http = new Http(url, token, retryFor);
  }

  /** @param {string} channel @param {unknown} data @param {PublishOptions} options */
  async publish(channel, data, { name, user, key = randomUUID(), delay, group } = {}) {
    const message = { channels: [channel], name, user, key, delay: duration(delay), group, ...payload(data) };
    return this.#http.retry(async () => {
      const response = await this.#http.send('POST', '/messages', { messages: [message] });
      const [result] = response.data;
      if (response.failed) throw new RelayError(response.message, result.status, result.code, result.retryAfter);
      if (group && result.group !== group) warn(`${channel} has ignored the group. It is not a work queue, or the server has no groups.`);
      return { cursor: result.cursor ?? null, clients: result.clients ?? 0 };
    });
  }

  /** @param {string} channel */
  async closeStream(channel) {
    await this.#http.request('POST', channelPath(channel, 'close'));
  }

  /** @param {string} channel @param {FollowOptions} options */
  follow(channel, { since = 'now', stop } = {}) {
    return follow(this.#http, channel, { since, stop });
  }

  /** @param {string} name @param {string[]} channels */
  async createFeed(name, channels, { events = ['message'], ...settings } = {}) {
    const response = await this.#http.request('PUT', channelPath(name), { pattern: 'pub-sub', durable: true, ...settings, feed: { channels, events } });
    if (!response.data.feed) throw new RelayError(`This server has no feeds, so ${name} is an ordinary channel. Delete it, and upgrade the server.`, 501);
  }

  /** @param {string} name @param {FollowOptions} options */
  followFeed(name, { since = 'all', stop } = {}) {
    return new Feed(this.#http, name, { since, stop });
  }

  /** @param {string} feed */
  occupancy(feed) {
    return loadOccupancy(this.#http, feed);
  }

  /** @param {{ user?: string, channel?: string }} filter */
  async recheck({ user, channel }) {
    return (await this.#http.request('POST', '/rechecks', { user, channel })).data;
  }

  /** @param {string} queue @param {(task: Task) => unknown} handler @param {WorkOptions} options */
  work(queue, handler, { concurrency = 1, lease = 30, stop } = {}) {
    const run = (/** @type {AbortSignal} */ signal) => new Worker(this.#http, queue, handler, lease).run(concurrency, signal);
    return stop ? run(stop) : untilSignal(run);
  }

  /** @param {string} queue @param {string} cursor */
  async cancel(queue, cursor) {
    try {
      await this.#http.request('POST', channelPath(queue, 'tasks', cursor, 'cancel'));
      return true;
    } catch (error) {
      if (error instanceof RelayError && error.code === 'no-task') return false;
      throw error;
    }
  }

  /** @param {string} method @param {string} path @param {unknown} [body] */
  async request(method, path, body) {
    if (!path.startsWith('/')) throw new TypeError('The path must start with a slash.');
    const verb = method.toUpperCase();
    return this.#http.request(verb, path, body, { repeatable: ['GET', 'PUT'].includes(verb) });
  }
}
