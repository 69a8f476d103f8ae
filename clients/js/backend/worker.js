// Leases tasks, runs their handlers, and reports the results.
import { inspect, types } from 'node:util';
import { sleep } from './clock.js';
import { parseTask } from './events.js';
import { Backoff, channelPath, duration, temporary, warn } from './http.js';
import { Lease } from './lease.js';

/** @import { Http } from './http.js' */
/** @import { Task } from './types.js' */

// A request for tasks is never abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
const WAIT = '2s';
const LEASES_MAX = 1000;
const EXTENSIONS_PER_LEASE = 3;
// Only an extension tells a worker that its task was cancelled. They are sent this often, within a limit for the whole worker.
const EXTENSION_SECONDS = 2;
const EXTENSIONS_PER_SECOND = 50;
const ERROR_BYTES_MAX = 1024;
// A program can load this package twice, with `import` and with `require`. `instanceof` would tell the copies apart.
const ACTION = Symbol.for('wrs-client.action');

export class Nack extends Error {
  name = 'Nack';
  [ACTION] = 'nack';

  /** @param {string} error @param {{ delay?: number, dead?: boolean }} options */
  constructor(error = '', { delay, dead = false } = {}) {
    super(error);
    this.delay = delay;
    this.dead = dead;
  }
}

export class Release extends Error {
  name = 'Release';
  [ACTION] = 'release';

  /** @param {{ delay?: number }} options */
  constructor({ delay } = {}) {
    super();
    this.delay = delay;
  }
}

/** Leaves out a character that the limit would cut. @param {string} text */
const errorText = (text) => new TextDecoder().decode(Buffer.from(text).subarray(0, ERROR_BYTES_MAX), { stream: true }) || undefined;

/** @param {any} error @returns {error is Nack} */
export const isNack = (error) => error?.[ACTION] === 'nack';
/** @param {any} error @returns {error is Release} */
export const isRelease = (error) => error?.[ACTION] === 'release';

/** A wrong delay must not keep the result from being reported. @param {Task} task @param {number} [delay] */
function delayOf(task, delay) {
  try {
    return duration(delay);
  } catch (error) {
    warn(`The delay of task ${task.cursor} is invalid, and is ignored: ${/** @type {Error} */ (error).message}`);
    return undefined;
  }
}

const generatorError = () => new TypeError('The handler is a generator, which a call does not run. Pass a function, or an async function.');

export class Worker {
  #http;
  #queue;
  #handler;
  #lease;
  /** Aborted with the error if the handler turns out to be unusable. */
  #misuse = new AbortController();

  /** @param {Http} http @param {string} queue @param {(task: Task) => unknown} handler @param {number} lease */
  constructor(http, queue, handler, lease) {
    if (typeof handler !== 'function' || /^class[\s{]/.test(Function.prototype.toString.call(handler))) {
      throw new TypeError('Expected work(queue, handler, options), where handler is a function.');
    }
    if (types.isGeneratorFunction(handler)) throw generatorError();
    this.#http = http;
    this.#queue = queue;
    this.#handler = handler;
    this.#lease = lease;
  }

  /** @param {number} concurrency @param {AbortSignal} stop */
  async run(concurrency, stop) {
    if (!(concurrency >= 1)) throw new RangeError('concurrency must be at least 1.');
    /** @type {Set<Promise<void>>} */
    const running = new Set();
    const interval = () => Math.min(this.#lease / EXTENSIONS_PER_LEASE, Math.max(EXTENSION_SECONDS, running.size / EXTENSIONS_PER_SECOND));
    let backoff = new Backoff();
    let onRoom = () => {};
    try {
      while (!stop.aborted && !this.#misuse.signal.aborted) {
        if (running.size >= concurrency) {
          await new Promise((resolve) => { onRoom = () => resolve(null); });
          continue;
        }
        const options = { limit: Math.min(concurrency - running.size, LEASES_MAX), wait: WAIT, for: duration(this.#lease) };
        try {
          for (const message of (await this.#http.send('POST', channelPath(this.#queue, 'leases'), options)).data) {
            const attempt = this.#attempt(message, interval).finally(() => {
              running.delete(attempt);
              onRoom();
            });
            running.add(attempt);
          }
          backoff = new Backoff();
        } catch (caught) {
          const error = temporary(caught);
          warn(`Cannot lease from ${this.#queue}: ${error.message}`);
          await sleep(backoff.after(error), stop);
        }
      }
    } finally {
      await Promise.all(running);
    }
    this.#misuse.signal.throwIfAborted();
  }

  /** @param {any} message @param {() => number} interval */
  async #attempt(message, interval) {
    const lease = new Lease(this.#http, this.#queue, message, this.#lease, interval);
    await lease.settle(...await this.#handle(parseTask(message, lease.lost, this.#queue)));
  }

  /** Returns the request that ends the attempt, and its options. @param {Task} task @returns {Promise<[string, object]>} */
  async #handle(task) {
    try {
      // An arrow function can hide a generator.
      if (!types.isGeneratorObject(await this.#handler(task))) return ['ack', {}];
      this.#misuse.abort(generatorError());
      return ['release', {}];
    } catch (error) {
      if (isRelease(error)) return ['release', { delay: delayOf(task, error.delay) }];
      if (isNack(error)) return ['nack', { delay: delayOf(task, error.delay), dead: error.dead, error: errorText(error.message) }];
      if (!task.cancelled.aborted) warn(`Task ${task.cursor} failed in attempt ${task.attempt}.`, error);
      return ['nack', { error: errorText(error instanceof Error || types.isNativeError(error) ? String(error) : inspect(error)) }];
    }
  }
}
