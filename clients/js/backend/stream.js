// Writes a stream: text and progress, merged into few messages, and an end with a result.
import { randomUUID } from 'node:crypto';
import { RelayError, channelPath, warn } from './http.js';
import { toJson } from './payload.js';
import { isNack, isRelease } from './worker.js';

/** @import { Http } from './http.js' */
/** @import { StreamOptions, StreamWriter, Task } from './types.js' */

const TEXT_CHARS_MAX = 8000;
const UNSENT_BYTES_MAX = 8 * 1024 * 1024;
const TEXT_INTERVAL_SECONDS = 0.05;
const PROGRESS_INTERVAL_SECONDS = 0.5;
// Readers report a stream as stalled after 30 seconds.
const HEARTBEAT_SECONDS = 10;
// How many of the newest messages are searched for the number of an earlier attempt.
const ATTEMPT_SEARCH_MESSAGES = 10;

export class StreamClosed extends Error {
  name = 'StreamClosed';
}

const snapshot = (/** @type {unknown} */ value) => JSON.parse(toJson(value));

/** Holds what is not yet sent, and keeps one request in flight. */
class Sender {
  #http;
  #channel;
  #task;
  #attempt = 1;
  #textInterval;
  #progressInterval;
  #text = '';
  #unsentBytes = 0;
  /** @type {unknown} */
  #progress;
  #lastStart = 0;
  #isLeaving = false;
  /** The error that has ended the sending. @type {unknown} */
  #failure;
  #sending = Promise.resolve();
  #wake = () => {};

  /** @param {Http} http @param {string} channel @param {Task} [task] @param {number} [interval] */
  constructor(http, channel, task, interval) {
    this.#http = http;
    this.#channel = channel;
    this.#task = task;
    this.#textInterval = interval ?? TEXT_INTERVAL_SECONDS;
    this.#progressInterval = interval ?? PROGRESS_INTERVAL_SECONDS;
  }

  async open() {
    if (this.#task) this.#attempt = Math.max(this.#task.attempt, await latestAttempt(this.#http, this.#channel) + 1);
    await this.#post('messages', {});
    this.#sending = this.#run().catch((error) => { this.#failure = error; });
  }

  /** @param {string} text */
  write(text) {
    this.#checkWritable();
    if (typeof text !== 'string') throw new TypeError('write takes a string.');
    const bytes = Buffer.byteLength(text);
    if (this.#unsentBytes + bytes > UNSENT_BYTES_MAX) throw new RangeError(`The stream ${this.#channel} has more than 8 MiB of unsent text.`);
    if (!this.#text) this.#wake();
    this.#text += text;
    this.#unsentBytes += bytes;
  }

  /** @param {unknown} value */
  progress(value) {
    this.#checkWritable();
    if (this.#progress === undefined) this.#wake();
    this.#progress = snapshot(value);
  }

  /** Accepts nothing more, and resolves when the rest is sent or the sending has failed. */
  drain() {
    this.#isLeaving = true;
    this.#wake();
    return this.#sending;
  }

  /** Without `end`, readers see the stream as stopped. @param {object} [end] */
  close(end) {
    return this.#post('close', end);
  }

  throwFailure() {
    if (this.#failure) throw this.#failure;
  }

  /** Whether `error` says that this stream, and not another one, was closed. @param {unknown} error */
  isClosedBy(error) {
    return error instanceof StreamClosed && error === this.#failure;
  }

  #checkWritable() {
    this.throwFailure();
    if (this.#task?.cancelled.aborted) throw this.#task.cancelled.reason;
    if (this.#isLeaving) throw new Error(`The block of the stream ${this.#channel} has ended.`);
  }

  async #run() {
    // After a lost lease, the stream belongs to the next attempt.
    while (!this.#task?.cancelled.aborted) {
      const hasProgress = this.#progress !== undefined;
      const idleInterval = hasProgress ? this.#progressInterval : HEARTBEAT_SECONDS;
      const wait = this.#lastStart + 1000 * (this.#text || this.#isLeaving ? this.#textInterval : idleInterval) - performance.now();
      if (wait > 0) await this.#pause(wait);
      else if (this.#isLeaving && !this.#text && !hasProgress) return;
      else await this.#post('messages', this.#take());
    }
  }

  /** Ends early at `#wake`. @param {number} milliseconds */
  #pause(milliseconds) {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, Math.ceil(milliseconds));
      this.#wake = () => resolve(clearTimeout(timer));
    });
  }

  #take() {
    const splitsPair = (this.#text.codePointAt(TEXT_CHARS_MAX - 1) ?? 0) > 0xffff;
    const text = this.#text.slice(0, TEXT_CHARS_MAX - Number(splitsPair));
    const fields = { text: text || undefined, progress: this.#progress };
    this.#text = this.#text.slice(text.length);
    this.#unsentBytes = this.#text ? this.#unsentBytes - Buffer.byteLength(text) : 0;
    this.#progress = undefined;
    return fields;
  }

  /** @param {'messages' | 'close'} action @param {object} [fields] */
  async #post(action, fields) {
    this.#lastStart = performance.now();
    const message = fields && { attempt: this.#attempt, ...fields };
    try {
      await this.#http.request('POST', channelPath(this.#channel, action), message, { key: randomUUID(), stop: this.#task?.cancelled });
    } catch (error) {
      if (!(error instanceof RelayError && error.code === 'closed')) throw error;
      this.#failure = new StreamClosed(`${this.#channel} is closed.`);
      throw this.#failure;
    }
  }
}

/**
 * @template T @param {Http} http @param {string} channel @param {(out: StreamWriter) => T | Promise<T>} block @param {StreamOptions} options
 * @returns {Promise<T | undefined>}
 */
export async function writeStream(http, channel, block, { task, interval }) {
  if (typeof block !== 'function') throw new TypeError('Expected stream(channel, block, options), where block is a function.');
  if (interval !== undefined && !(interval >= 0 && interval <= HEARTBEAT_SECONDS)) throw new RangeError(`interval must be 0 to ${HEARTBEAT_SECONDS} seconds.`);
  const sender = new Sender(http, channel, task, interval);
  /** @type {StreamWriter} */
  const out = { write: (text) => sender.write(text), progress: (value) => sender.progress(value), result: null, error: null };
  /** Ends the stream, unless another attempt will continue it. @param {unknown} [error] */
  const endUnfinished = async (error) => {
    try {
      const fate = task ? await fateOf(http, task, error) : 'failed';
      if (fate !== 'retried') await sender.close(fate === 'failed' ? { end: 'failed', error: snapshot(out.error ?? null) } : undefined);
    } catch (failure) {
      if (!sender.isClosedBy(failure)) warn(`The stream ${channel} stays open: ${/** @type {Error} */ (failure).message}`);
    }
  };
  let hasOpened = false;
  try {
    await sender.open();
    hasOpened = true;
    const returned = await block(out);
    const result = /** @type {T} */ (returned === undefined ? out.result : returned);
    await sender.drain();
    sender.throwFailure();
    // A handler that returns because it has lost its task has not finished the stream.
    if (task?.cancelled.aborted) await endUnfinished();
    else await sender.close({ end: 'done', result: snapshot(result ?? null) });
    return result;
  } catch (error) {
    await sender.drain();
    if (sender.isClosedBy(error)) return undefined;
    if (hasOpened) await endUnfinished(error);
    throw error;
  }
}

/** A task that was released runs again with the same number, and its readers would then append the text a second time. @param {Http} http @param {string} channel */
async function latestAttempt(http, channel) {
  const page = await http.request('GET', `${channelPath(channel, 'messages')}?order=newest&limit=${ATTEMPT_SEARCH_MESSAGES}`).catch((error) => {
    if (error.isTemporary) throw error;
    // The token may be allowed only to send.
    return { data: [] };
  });
  return Math.max(0, ...page.data.map((/** @type {{ data: string }} */ { data }) => {
    try {
      const { attempt } = JSON.parse(data);
      return Number.isSafeInteger(attempt) ? attempt : 0;
    } catch {
      return 0;
    }
  }));
}

/** @param {Http} http @param {Task} task @param {unknown} error @returns {Promise<'retried' | 'failed' | 'cancelled'>} */
async function fateOf(http, { queue, cursor, attempt, cancelled }, error) {
  if (!cancelled.aborted && isNack(error) && error.dead) return 'failed';
  // The request of a webhook does not name its queue.
  if (!queue) return 'retried';
  if (cancelled.aborted) {
    return http.send('GET', channelPath(queue, 'tasks', String(cursor))).then(({ data }) => (data.state === 'dead' ? 'failed' : 'retried'), (refusal) => {
      if (refusal.code !== 'no-task') throw refusal;
      return 'cancelled';
    });
  }
  if (isRelease(error)) return 'retried';
  const { attempts } = (await http.request('GET', channelPath(queue))).data.queue;
  return attempts > 0 && attempt >= attempts ? 'failed' : 'retried';
}
