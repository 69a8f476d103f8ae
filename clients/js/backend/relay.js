// The client. types.d.ts documents its methods.
import { checkPath } from '../src/segments.js';
import { Batcher } from './batcher.js';
import { Feed, follow, loadHistory, loadOccupancy } from './follow.js';
import { cancelGroup, control, loadGroups } from './groups.js';
import { Http, RelayError, channelPath, checkName, duration, encodeSegment } from './http.js';
import { readItems, summarize, toMessage } from './messages.js';
import { readOptions } from './options.js';
import { payload } from './payload.js';
import { publishMany } from './publish-many.js';
import { BadName, ForeignResponse } from './responses.js';
import { untilSignal } from './signals.js';
import { closeStream } from './stream-channel.js';
import { writeStream } from './stream.js';
import { loadTask, waitForResult } from './tasks.js';
import { tracer } from './tracing.js';
import { isList, isPlainObject, optional, toFiniteSeconds, toId, toList, toText } from './values.js';
import { Worker, checkHandler } from './worker.js';

/** @import { Span } from './tracing.js' */
/** @import { Duration, FollowOptions, Id, List, OutgoingMessage, PublishOptions, RelayOptions, StreamOptions, StreamWriter, Task, WorkOptions } from './types.js' */

/**
 * Reads options with which a `group` selects a part of a queue. An undefined one must not select all of it.
 * @template {'groups' | 'pause' | 'resume'} C @param {C} call @param {object} options
 */
function readSelection(call, options) {
  const read = readOptions(call, options);
  if ('group' in options) toId('group', options.group);
  return read;
}

/** @param {string} name */
const schedulePath = (name) => `/schedules/${encodeSegment(name)}`;

export class Relay {
  #http;
  #publisher;

  /** @param {string | URL | Iterable<string | URL>} url @param {string} [token] @param {RelayOptions} options */
  constructor(url, token, options = {}) {
    const { retryFor = 30, fetch } = readOptions('new Relay', options);
    this.#http = new Http(url, token, retryFor, fetch);
    this.#publisher = new Batcher(this.#http);
  }

  /** @param {string | Iterable<string>} target @param {unknown} data @param {PublishOptions} options @returns {Promise<any>} */
  async publish(target, data, options = {}) {
    const channel = isList(target) ? toList('channels', target) : target;
    const span = tracer()?.startSend(channel, options?.name);
    if (!span) return this.#publish(channel, data, options);
    try {
      const receipt = await span.run(() => this.#publish(channel, data, options, span));
      span.setCursor(receipt.cursor);
      return receipt;
    } catch (error) {
      span.fail(error);
      throw error;
    } finally {
      span.end();
    }
  }

  /** @param {string | string[]} channel @param {unknown} data @param {PublishOptions} options @param {Span} [span] @returns {Promise<any>} */
  async #publish(channel, data, options, span) {
    const read = readOptions('publish', options);
    // The server refuses the names of a list one by one, so that a bad name does not keep the message from the others.
    if (!Array.isArray(channel)) checkName(channel);
    const message = toMessage(payload(data), read, span);
    if (!Array.isArray(channel)) {
      const [{ outcome }] = await this.#publisher.publishInNamespace([channel], message);
      if (outcome instanceof RelayError) throw outcome;
      return outcome;
    }
    const result = summarize(channel, await this.#publisher.publish([...new Set(channel)], message));
    if (result instanceof RelayError) throw result;
    return result;
  }

  /** @param {Iterable<OutgoingMessage<string | List>>} messages @returns {Promise<any[]>} */
  async publishMany(messages) {
    const items = readItems(messages);
    if (!items.length) return [];
    const span = tracer()?.startSend(items.map(({ channel }) => String(channel)));
    const targets = items.flatMap(({ channel, options: { group } }) =>
      [channel].flat().map((each) => ({ channel: each, group })),
    );
    const send = () => this.#publisher.inTurn(targets, () => publishMany(this.#http, items, span));
    try {
      return await (span ? span.run(send) : send());
    } catch (error) {
      span?.fail(error);
      throw error;
    } finally {
      span?.end();
    }
  }

  /** @template T @param {string} channel @param {(out: StreamWriter) => T | Promise<T>} block @param {StreamOptions} options */
  async stream(channel, block, options = {}) {
    if (typeof block !== 'function') {
      throw new TypeError('Expected stream(channel, block, options), where block is a function.');
    }
    const read = readOptions('stream', options);
    await this.#publisher.flush(checkName(channel));
    return writeStream(this.#http, channel, block, read);
  }

  /** @param {string} channel @param {{ error?: unknown }} options */
  async closeStream(channel, options = {}) {
    await this.#publisher.flush(channel);
    await closeStream(this.#http, channel, readOptions('closeStream', options));
  }

  /** @param {string} channel @param {{ since?: string | number }} options */
  async history(channel, options = {}) {
    const { since = 'all' } = readOptions('history', options);
    return loadHistory(this.#http, channel, since);
  }

  /** @param {string} channel @param {FollowOptions} options */
  follow(channel, options = {}) {
    const { since = 'now', stop } = readOptions('follow', options);
    return follow(this.#http, checkName(channel), { since, stop });
  }

  /** @param {string} name @param {Iterable<string>} channels */
  async createFeed(name, channels, options = {}) {
    const { events = ['message'], ...settings } = readOptions('createFeed', options);
    const body = {
      pattern: 'pub-sub',
      durable: true,
      ...settings,
      feed: { channels: toList('channels', channels), events },
    };
    await this.#http.request('PUT', channelPath(name), body, { needs: 'data' });
  }

  /** @param {string} name @param {FollowOptions} options */
  followFeed(name, options = {}) {
    const { since = 'all', stop } = readOptions('followFeed', options);
    return new Feed(this.#http, checkName(name), { since, stop });
  }

  /** @param {string} feed */
  occupancy(feed) {
    return loadOccupancy(this.#http, feed);
  }

  /** @param {{ user?: Id, channel?: string }} filter */
  async recheck(filter) {
    const { user, channel } = readOptions('recheck', filter);
    return (await this.#http.request('POST', '/rechecks', { user, channel })).data;
  }

  /** @param {string} queue @param {(task: Task) => unknown} handler @param {WorkOptions} options */
  async work(queue, handler, options = {}) {
    checkHandler(handler);
    const { concurrency = 1, lease, timeLimit, stopTimeout, results = false, stop } = readOptions('work', options);
    const run = (/** @type {AbortSignal} */ signal) =>
      new Worker(this.#http, queue, handler, {
        concurrency,
        lease,
        timeLimit,
        stopTimeout,
        results,
        stop: signal,
      }).run();
    await (stop ? run(stop) : untilSignal(run));
  }

  /** @param {string} queue @param {Duration | null} [seconds] @param {{ group?: Id }} options */
  async pause(queue, seconds, options = {}) {
    const length = duration(optional(toFiniteSeconds)('seconds', seconds));
    await control(this.#http, queue, 'pause', readSelection('pause', options).group, length && { for: length });
  }

  /** @param {string} queue @param {{ group?: Id }} options */
  async resume(queue, options = {}) {
    await control(this.#http, queue, 'resume', readSelection('resume', options).group);
  }

  /** @param {string} queue @param {{ limit?: number, group?: Id }} options */
  async groups(queue, options = {}) {
    return loadGroups(this.#http, queue, readSelection('groups', options));
  }

  /** @param {string} queue @param {string} cursor */
  task(queue, cursor) {
    return loadTask(this.#http, queue, cursor);
  }

  /** @param {string} queue @param {string} cursor @param {{ timeout?: Duration | null }} options */
  async result(queue, cursor, options = {}) {
    return waitForResult(this.#http, queue, cursor, readOptions('result', options).timeout);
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

  /** @param {string} queue @param {Id} group */
  async cancelGroup(queue, group) {
    return cancelGroup(this.#http, queue, toId('group', group));
  }

  /** @param {string} name @param {unknown} queue Or one object with all other arguments. @param {unknown} [cron] @param {unknown} options @returns {Promise<any>} */
  async schedule(name, queue, cron, options = {}) {
    if (isPlainObject(queue) && cron === undefined) ({ queue, cron, ...options } = queue);
    const body = { ...readOptions('schedule', options), queue: toText('queue', queue), cron: toText('cron', cron) };
    return (await this.#http.request('PUT', schedulePath(name), body, { needs: 'data' })).data;
  }

  /** @param {string} name */
  async unschedule(name) {
    try {
      await this.#http.request('DELETE', schedulePath(name));
      return true;
    } catch (error) {
      if (error instanceof RelayError && error.code === 'no-schedule') return false;
      throw error;
    }
  }

  /** @param {string} channel */
  async deleteChannel(channel) {
    try {
      await this.#http.request('DELETE', channelPath(channel));
      return true;
    } catch (error) {
      if (!(error instanceof RelayError && error.status === 404)) throw error;
      // The 404 of wrs does not always have a code, and that of a mock may have nothing else.
      if (error instanceof ForeignResponse && error.code !== 'no-channel') throw error;
      return false;
    }
  }

  /** @param {string} method @param {string} path @param {unknown} [body] */
  async request(method, path, body) {
    if (!toText('path', path).startsWith('/')) throw new TypeError('The path must start with a slash.');
    const [route] = path.split('?');
    if (path !== '/') {
      if (route.endsWith('/')) {
        throw new BadName('Remove the slash at the end of the path, or add the name or id after it.');
      }
      checkPath(route, BadName);
    }
    const verb = toText('method', method).toUpperCase();
    if (!/^[A-Z]+$/.test(verb)) throw new TypeError('Expected a method such as GET or POST.');
    if (body !== undefined && ['GET', 'HEAD'].includes(verb)) {
      throw new TypeError(`A ${verb} request cannot have a body.`);
    }
    return this.#http.request(verb, path, body, { repeatable: ['GET', 'PUT'].includes(verb), needs: 'json' });
  }
}
