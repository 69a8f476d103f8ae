// The client. types.d.ts documents its methods.
import { types } from 'node:util';
import { checkPath } from '../src/segments.js';
import { Batcher, encodeMessage } from './batcher.js';
import { dueTime } from './due.js';
import { Feed, follow, loadHistory, loadOccupancy } from './follow.js';
import { Http, RelayError, channelPath, checkName, duration, encodeSegment } from './http.js';
import { checkOptions } from './options.js';
import { payload } from './payload.js';
import { BadName, ForeignResponse } from './responses.js';
import { untilSignal } from './signals.js';
import { closeStream } from './stream-channel.js';
import { writeStream } from './stream.js';
import { loadTask, waitForResult } from './tasks.js';
import { tracer } from './tracing.js';
import { Worker } from './worker.js';

/** @import { Span } from './tracing.js' */
/** @import { FollowOptions, PublishOptions, RelayOptions, ScheduleOptions, StreamOptions, StreamWriter, Task, WorkOptions } from './types.js' */

/** @param {Map<string, RelayError>} failed @param {number} total */
function summarize(failed, total) {
  const errors = [...failed.values()];
  const [[channel, { message, status, code, retryAfter }]] = failed;
  const error = new RelayError(
    `The message was not confirmed for ${failed.size} of ${total} channels. The first is ${channel}: ${message}`,
    status,
    code,
    retryAfter,
  );
  return Object.assign(error, { failed, isUncertain: errors.some(({ isUncertain }) => isUncertain) });
}

/** Ignoring `group` would affect the tasks of all groups. @param {'pause' | 'resume'} method @param {object} options */
function refuseGroup(method, options) {
  if ('group' in Object(options)) {
    throw new TypeError(`${method} applies to the whole queue, and cannot be limited to a group.`);
  }
  checkOptions(method, options);
}

/** @param {string} name */
const schedulePath = (name) => `/schedules/${encodeSegment(name)}`;

export class Relay {
  #http;
  #publisher;

  /** @param {string | string[]} url @param {string} [token] @param {RelayOptions} options */
  constructor(url, token, options = {}) {
    const { retryFor = 30, fetch } = checkOptions('new Relay', options);
    this.#http = new Http(url, token, retryFor, fetch);
    this.#publisher = new Batcher(this.#http);
  }

  /** @param {string | readonly string[]} channel @param {unknown} data @param {PublishOptions} options @returns {Promise<any>} */
  async publish(channel, data, options = {}) {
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

  /** @param {string | readonly string[]} channel @param {unknown} data @param {PublishOptions} options @param {Span} [span] @returns {Promise<any>} */
  async #publish(channel, data, options, span) {
    const { name, user, key, delay, at, group, replace, traceparent, tracestate } = checkOptions('publish', options);
    const trace = traceparent ? { traceparent, tracestate: tracestate ?? undefined } : span?.traceContext();
    const [wait, due] = [duration(delay), dueTime({ at, delay })];
    /** @param {{ type?: string, data: string }} content */
    const toMessage = (content) =>
      encodeMessage({
        type: content.type,
        data: content.data,
        name,
        user,
        key: key ?? undefined,
        delay: wait,
        at: due,
        group,
        replace: replace || undefined,
        ...trace,
      });
    // The server refuses the names of a list one by one, so that a bad name does not keep the message from the others.
    if (!Array.isArray(channel)) checkName(channel);
    const content = payload(data);
    const message = 'then' in content ? content.then(toMessage) : toMessage(content);
    if (!Array.isArray(channel)) {
      const [{ outcome }] = await this.#publisher.publishInNamespace([/** @type {string} */ (channel)], message);
      if (outcome instanceof RelayError) throw outcome;
      return outcome;
    }
    const listed = [...channel];
    const results = await this.#publisher.publish([...new Set(listed)], message);
    const failed = /** @type {Map<string, RelayError>} */ (
      new Map([...results].filter(([, outcome]) => outcome instanceof RelayError))
    );
    if (failed.size) throw summarize(failed, results.size);
    return listed.map((each) => results.get(each));
  }

  /** @template T @param {string} channel @param {(out: StreamWriter) => T | Promise<T>} block @param {StreamOptions} options */
  async stream(channel, block, options = {}) {
    await this.#publisher.flush(checkName(channel));
    return writeStream(this.#http, channel, block, checkOptions('stream', options));
  }

  /** @param {string} channel @param {{ error?: unknown }} options */
  async closeStream(channel, options = {}) {
    await this.#publisher.flush(channel);
    await closeStream(this.#http, channel, checkOptions('closeStream', options));
  }

  /** @param {string} channel @param {{ since?: string }} options */
  history(channel, options = {}) {
    const { since = 'all' } = checkOptions('history', options);
    return loadHistory(this.#http, channel, since);
  }

  /** @param {string} channel @param {FollowOptions} options */
  follow(channel, options = {}) {
    const { since = 'now', stop } = checkOptions('follow', options);
    return follow(this.#http, checkName(channel), { since, stop });
  }

  /** @param {string} name @param {string[]} channels */
  async createFeed(name, channels, { events = ['message'], ...settings } = {}) {
    const body = { pattern: 'pub-sub', durable: true, ...settings, feed: { channels, events } };
    await this.#http.request('PUT', channelPath(name), body, { needs: 'data' });
  }

  /** @param {string} name @param {FollowOptions} options */
  followFeed(name, options = {}) {
    const { since = 'all', stop } = checkOptions('followFeed', options);
    return new Feed(this.#http, checkName(name), { since, stop });
  }

  /** @param {string} feed */
  occupancy(feed) {
    return loadOccupancy(this.#http, feed);
  }

  /** @param {{ user?: string, channel?: string }} filter */
  async recheck(filter) {
    const { user, channel } = checkOptions('recheck', filter);
    return (await this.#http.request('POST', '/rechecks', { user, channel })).data;
  }

  /** @param {string} queue @param {(task: Task) => unknown} handler @param {WorkOptions} options */
  async work(queue, handler, options = {}) {
    const { concurrency = 1, lease, timeLimit, stopTimeout, results = false, stop } = checkOptions('work', options);
    if (stop && typeof stop.aborted !== 'boolean') {
      throw new TypeError('stop must be an AbortSignal, such as controller.signal.');
    }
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

  /** @param {string} queue @param {number | null} [seconds] */
  async pause(queue, seconds) {
    // Other libraries take options here. A `Date` is none, and ignoring it would pause for good.
    if (types.isDate(seconds)) throw new TypeError('Expected pause(queue, seconds), but got a Date.');
    if (seconds && typeof seconds === 'object') refuseGroup('pause', seconds);
    const length = typeof seconds === 'object' ? undefined : duration(seconds);
    await this.#http.request('POST', channelPath(queue, 'pause'), length && { for: length });
  }

  /** @param {string} queue */
  async resume(queue, options = {}) {
    refuseGroup('resume', options);
    await this.#http.request('POST', channelPath(queue, 'resume'));
  }

  /** @param {string} queue @param {string} cursor */
  task(queue, cursor) {
    return loadTask(this.#http, queue, cursor);
  }

  /** @param {string} queue @param {string} cursor @param {{ timeout?: number }} options */
  async result(queue, cursor, options = {}) {
    // Ignoring a number here would wait forever.
    if (typeof options !== 'object') throw new TypeError('Expected result(queue, cursor, { timeout }).');
    return waitForResult(this.#http, queue, cursor, checkOptions('result', options).timeout);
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

  /** @param {string} queue @param {string | number} group */
  async cancelGroup(queue, group) {
    // Without a group, this route cancels the tasks of all groups.
    const name = encodeSegment(typeof group === 'number' ? String(group) : group);
    let count = 0;
    // Cancelling any other task activates a blocked one, which a worker could then lease.
    for (const state of ['blocked', 'delayed', 'ready']) {
      const path = `${channelPath(queue, 'tasks', 'all', 'cancel')}?state=${state}&group=${name}`;
      try {
        count += (await this.#http.request('POST', path, undefined, { needs: 'data' })).data.count;
      } catch (error) {
        // A namespace's queue exists only after its first task.
        if (error instanceof RelayError && error.code === 'no-channel') break;
        throw error;
      }
    }
    return count;
  }

  /** @param {string} name @param {ScheduleOptions} options */
  async schedule(name, options) {
    // The server refuses an unknown option. Ignoring one, such as `tz`, would run the schedule at the wrong times.
    return (await this.#http.request('PUT', schedulePath(name), options, { needs: 'data' })).data;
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
    if (!path.startsWith('/')) throw new TypeError('The path must start with a slash.');
    const [route] = path.split('?');
    if (path !== '/') {
      if (route.endsWith('/')) {
        throw new BadName('Remove the slash at the end of the path, or add the name or id after it.');
      }
      checkPath(route, BadName);
    }
    const verb = method.toUpperCase();
    if (!/^[A-Z]+$/.test(verb)) throw new TypeError('Expected a method such as GET or POST.');
    if (body !== undefined && ['GET', 'HEAD'].includes(verb)) {
      throw new TypeError(`A ${verb} request cannot have a body.`);
    }
    return this.#http.request(verb, path, body, { repeatable: ['GET', 'PUT'].includes(verb), needs: 'json' });
  }
}
