// Leases tasks, extends the leases while their handlers run, and reports the results.
import { inspect } from 'node:util';
import { parseTask } from './events.js';
import { Backoff, channelPath, duration, sleep, temporary, warn } from './http.js';

/** @import { Http, RelayError } from './http.js' */
/** @import { Task } from './types.js' */

// A request for tasks is never abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
const WAIT = '2s';
const LEASES_MAX = 1000;
const EXTENSIONS_PER_LEASE = 3;
const ERROR_BYTES_MAX = 1024;
const SIGNALS = ['SIGINT', 'SIGTERM'];

export class Nack extends Error {
  name = 'Nack';

  /** @param {string} error @param {{ delay?: number, dead?: boolean }} options */
  constructor(error = '', { delay, dead = false } = {}) {
    super(error);
    this.delay = delay;
    this.dead = dead;
  }
}

export class Release extends Error {
  name = 'Release';

  /** @param {{ delay?: number }} options */
  constructor({ delay } = {}) {
    super();
    this.delay = delay;
  }
}

/** Leaves out a character that the limit would cut. @param {string} text */
const errorText = (text) => new TextDecoder().decode(Buffer.from(text).subarray(0, ERROR_BYTES_MAX), { stream: true }) || undefined;

/** Turns the first SIGINT or SIGTERM into a request to stop. The second one ends the process. @param {(stop: AbortSignal) => Promise<void>} run */
export async function untilSignal(run) {
  const controller = new AbortController();
  const stop = () => {
    for (const signal of SIGNALS) process.off(signal, stop);
    controller.abort();
  };
  for (const signal of SIGNALS) process.on(signal, stop);
  await run(controller.signal).finally(stop);
}

export class Worker {
  #http;
  #queue;
  #handler;
  #lease;

  /** @param {Http} http @param {string} queue @param {(task: Task) => unknown} handler @param {number} lease */
  constructor(http, queue, handler, lease) {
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
    let backoff = new Backoff();
    let onRoom = () => {};
    try {
      while (!stop.aborted) {
        if (running.size >= concurrency) {
          await new Promise((resolve) => { onRoom = () => resolve(null); });
          continue;
        }
        const options = { limit: Math.min(concurrency - running.size, LEASES_MAX), wait: WAIT, for: duration(this.#lease) };
        try {
          for (const message of (await this.#http.send('POST', channelPath(this.#queue, 'leases'), options)).data) {
            const attempt = this.#attempt(message).finally(() => {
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
  }

  /** @param {any} message */
  async #attempt(message) {
    const [lost, done] = [new AbortController(), new AbortController()];
    const task = parseTask(message, lost.signal);
    this.#extend(task, message.lease, done.signal).then(() => done.signal.aborted || lost.abort());
    const [action, options] = await this.#handle(task);
    done.abort();
    if (lost.signal.aborted) return;
    await this.#http.request('POST', channelPath(this.#queue, 'leases', message.lease, action), options)
      .catch((error) => warn(`Cannot ${action} task ${task.cursor}: ${error.message}`));
  }

  /** Returns the request that ends the attempt, and its options. @param {Task} task @returns {Promise<[string, object]>} */
  async #handle(task) {
    try {
      await this.#handler(task);
      return ['ack', {}];
    } catch (error) {
      if (error instanceof Release) return ['release', { delay: duration(error.delay) }];
      if (error instanceof Nack) return ['nack', { delay: duration(error.delay), dead: error.dead, error: errorText(error.message) }];
      if (!task.cancelled.aborted) warn(`Task ${task.cursor} failed in attempt ${task.attempt}.`, error);
      return ['nack', { error: errorText(error instanceof Error ? String(error) : inspect(error)) }];
    }
  }

  /** Returns when the lease is lost, or the handler is `done`. @param {Task} task @param {string} lease @param {AbortSignal} done */
  async #extend(task, lease, done) {
    for (;;) {
      await sleep(this.#lease / EXTENSIONS_PER_LEASE, done);
      if (done.aborted) return;
      try {
        await this.#http.request('POST', channelPath(this.#queue, 'leases', lease, 'extend'), { for: duration(this.#lease) }, { stop: done });
      } catch (error) {
        const { message, code, status } = /** @type {RelayError} */ (error);
        if (!done.aborted) warn(`Cannot extend the lease of task ${task.cursor}: ${message}`);
        if (code === 'lease-lost' || status === 404) return;
      }
    }
  }
}
