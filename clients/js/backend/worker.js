// Runs the handler of each leased task, and turns its outcome into an ack, a nack or a release.
import { AsyncResource } from 'node:async_hooks';
import { hostname } from 'node:os';
import { inspect, types } from 'node:util';
import { ACK, ackWith } from './acks.js';
import { Cancellation, timeLimitText } from './cancellation.js';
import { TimerGroup } from './clock.js';
import { parseTask } from './events.js';
import { describe, errorText, stackText, truncate } from './failure.js';
import { duration, warn } from './http.js';
import { LeaseLength } from './lease-length.js';
import { Lease } from './lease.js';
import { readOptions } from './options.js';
import { Pacer } from './pacer.js';
import { isSuspect, quarantine } from './quarantine.js';
import { SECONDS_MAX, isTooLate, retryDelay } from './retry-delay.js';
import { prepareForcedExit } from './signals.js';
import { Slots } from './slots.js';
import { tracer } from './tracing.js';
import { isPlainObject, refusal, toFields } from './values.js';

/** @import { Http } from './http.js' */
/** @import { Leased, Outcome } from './slots.js' */
/** @import { Span } from './tracing.js' */
/** @import { Task } from './types.js' */
/** @typedef {{ concurrency: number, lease?: number, timeLimit?: number, stopTimeout?: number, results: boolean, stop: AbortSignal }} Options */

const NAME_BYTES_MAX = 64;
const EXTENSIONS_PER_LEASE = 3;
// Only an extension tells a worker that its task was cancelled. They are sent this often, within a limit for the whole worker.
const EXTENSION_SECONDS = 2;
const EXTENSIONS_PER_SECOND = 50;
// A program can load this package twice, with `import` and with `require`. `instanceof` would tell the copies apart.
const ACTION = Symbol.for('wrs-client.action');
/** @type {Outcome} */
const RELEASE = { action: 'release', options: {} };

export class Nack extends Error {
  name = 'Nack';
  [ACTION] = 'nack';

  /** @param {unknown} [error] @param {unknown} [options] */
  constructor(error, options) {
    if (isPlainObject(error) && options === undefined) throw refusal('error', 'given before the options', error);
    const { delay, at, dead = false, ...standard } = readOptions('new Nack', options === undefined ? {} : options);
    super(isPlainObject(error) ? inspect(error) : String(error ?? ''), standard);
    this.delay = delay;
    this.at = at;
    this.dead = dead;
  }
}

export class Release extends Error {
  name = 'Release';
  [ACTION] = 'release';

  /** @param {unknown} [first] The delay, or the options. @param {unknown} [second] The options after a delay. */
  constructor(first, second) {
    const options = isPlainObject(first) && second === undefined ? first : withDelay(first, second);
    const { delay, at, pause = false, ...standard } = readOptions('new Release', options);
    super(undefined, standard);
    this.delay = delay;
    this.at = at;
    this.pause = pause;
  }
}

/** @param {unknown} delay @param {unknown} options */
function withDelay(delay, options = {}) {
  const fields = toFields('The options of new Release', options);
  if (delay === undefined || delay === null) return fields;
  if (fields.delay !== undefined) throw new TypeError('Pass delay as the first argument or as an option, not as both.');
  return { ...fields, delay };
}

/** Says why the time of a `Nack` or a `Release` is unusable, or is empty. @param {any} error */
function faultOf({ delay, at, pause }) {
  const seconds = retryDelay(delay);
  if (Number.isNaN(seconds)) return `The delay ${inspect(delay)} is neither a duration nor an HTTP date.`;
  return pause && !at && seconds === undefined ? 'A Release with pause needs a delay or at.' : '';
}

/** @param {any} error @returns {error is Nack} */
export const isNack = (error) => error?.[ACTION] === 'nack';
/** One with an unusable delay is a failure, or its task would run without pause or end. @param {any} error @returns {boolean} */
export const isRelease = (error) => error?.[ACTION] === 'release' && !faultOf(error);

/** @param {Task} task @param {any} error What the handler has thrown. @returns {Outcome} */
function outcomeOf(task, error) {
  if (error?.[ACTION]) {
    const fault = faultOf(error);
    if (fault) warn(`Task ${task.cursor} failed in attempt ${task.attempt}. ${fault}`);
    const due = isTooLate(error.at)
      ? { delay: duration(SECONDS_MAX) }
      : { delay: fault ? undefined : duration(retryDelay(error.delay)), at: error.at };
    // The server refuses a pause of no length, as from `Retry-After: 0`.
    const pause = error.pause && due.delay !== duration(0) ? error.pause : undefined;
    if (isRelease(error)) return { action: 'release', options: { ...due, pause } };
    const stack = stackText(error);
    return { action: 'nack', options: { ...due, dead: error.dead, error: errorText(error.message || fault), stack } };
  }
  warn(`Task ${task.cursor}${task.name ? ` (${task.name})` : ''} failed in attempt ${task.attempt}.`, error);
  return { action: 'nack', options: { error: errorText(describe(error)), stack: stackText(error) } };
}

/** Deno refuses to tell it without `--allow-sys`. */
function hostName() {
  try {
    return hostname();
  } catch {
    return 'unknown';
  }
}

/** The host and the process id. A long host name is truncated. */
function workerName() {
  const suffix = `:${process.pid}`;
  return truncate(hostName(), NAME_BYTES_MAX - suffix.length) + suffix;
}

const generatorError = () =>
  new TypeError('The handler is a generator, which a call does not run. Pass a function, or an async function.');

/** @param {unknown} handler */
export function checkHandler(handler) {
  if (typeof handler !== 'function' || /^class[\s{]/.test(Function.prototype.toString.call(handler))) {
    throw new TypeError('Expected work(queue, handler, options), where handler is a function.');
  }
  if (types.isGeneratorFunction(handler)) throw generatorError();
}

/** @param {Options} options */
function checkLimits({ timeLimit, stopTimeout }) {
  if (timeLimit !== undefined && timeLimit <= 0) throw new RangeError('timeLimit must be more than 0 seconds.');
  if (stopTimeout !== undefined && stopTimeout < 0) throw new RangeError('stopTimeout must be at least 0 seconds.');
}

export class Worker {
  #handler;
  #options;
  #slots;
  #terms;
  #name = workerName();
  #timers = new TimerGroup();
  #pacer = new Pacer();
  /** Holds the `AsyncLocalStorage` values of the caller of `work`. */
  #context = new AsyncResource('wrs-client.work');
  /** The cancellations of the handlers that run. @type {Set<Cancellation>} */
  #running = new Set();

  /** @param {Http} http @param {string} queue @param {(task: Task) => unknown} handler @param {Options} options */
  constructor(http, queue, handler, options) {
    checkLimits(options);
    const { concurrency, lease, results, stop } = options;
    this.#handler = handler;
    this.#options = options;
    const leaseLength = new LeaseLength(http, queue, lease);
    this.#slots = new Slots(
      http,
      queue,
      { concurrency, leaseLength, name: this.#name, results, stop },
      (message, seconds) => this.#attempt(message, seconds),
    );
    /** @param {number} seconds */
    const interval = (seconds) =>
      Math.min(
        seconds / EXTENSIONS_PER_LEASE,
        Math.max(EXTENSION_SECONDS, this.#slots.running / EXTENSIONS_PER_SECOND),
      );
    this.#terms = { http, queue, interval, timers: this.#timers, pacer: this.#pacer };
  }

  async run() {
    const { stop, stopTimeout } = this.#options;
    if (stopTimeout === undefined) return this.#runSlots();
    let cancelTimer = () => {};
    const onStop = () => {
      cancelTimer = this.#timers.start(stopTimeout, () => {
        for (const cancellation of this.#running) cancellation.reachStopTimeout();
      });
    };
    stop.addEventListener('abort', onStop);
    return this.#runSlots().finally(() => {
      stop.removeEventListener('abort', onStop);
      cancelTimer();
    });
  }

  #runSlots() {
    // Only stuck handlers outlive the slots.
    const exitIfStuck = prepareForcedExit(() => this.#running.size > 0);
    return this.#slots.run().finally(() => {
      // A stuck handler keeps its lease for as long as the process lives, but that must not keep the process alive.
      this.#timers.unref();
      exitIfStuck();
    });
  }

  /** Keeps the lease of a task that has just arrived, and runs it in its turn. @param {Leased} message @param {number} seconds @returns {Promise<Outcome | null>} */
  async #attempt(message, seconds) {
    const cancellation = new Cancellation(this.#terms.http, message.cursor, this.#timers, (error) =>
      this.#slots.markStuck(message, error),
    );
    const lease = new Lease(this.#terms, message, seconds, () => cancellation.loseLease());
    try {
      if (isSuspect(message)) await quarantine.enter();
      await this.#pacer.turn();
      if (lease.isLost) return null;
      if (this.#slots.isStopping) return RELEASE;
      return await this.#runHandler(
        parseTask(message, cancellation, this.#terms.queue, this.#name),
        lease,
        cancellation,
      );
    } finally {
      if (isSuspect(message)) quarantine.leave();
      this.#running.delete(cancellation);
      cancellation.end();
      lease.end();
    }
  }

  /** @param {Task} task @param {Lease} lease @param {Cancellation} cancellation @returns {Promise<Outcome | null>} */
  async #runHandler(task, lease, cancellation) {
    const { timeLimit, results } = this.#options;
    this.#running.add(cancellation);
    if (timeLimit !== undefined) cancellation.startTimeLimit(timeLimit);
    const span = tracer()?.startProcess(task);
    let thrown;
    try {
      const returned = await this.#callInOwnContext(task, span);
      // An arrow function can hide a generator.
      if (types.isGeneratorObject(returned)) {
        this.#slots.fail(generatorError());
        return RELEASE;
      }
      // Finished work is acknowledged even after a limit or without its lease. The server accepts a late ack.
      if (!cancellation.isSeen) return results ? ackWith(task.cursor, returned) : ACK;
      span?.failAs('cancelled');
    } catch (error) {
      thrown = error;
      if (!isRelease(error)) span?.fail(error);
    } finally {
      span?.end();
    }
    if (lease.isLost) return null;
    if (cancellation.limit === 'stop-timeout') return RELEASE;
    if (cancellation.limit === 'time-limit') {
      return { action: 'nack', options: { error: timeLimitText(timeLimit), stack: stackText(thrown) } };
    }
    return outcomeOf(task, thrown);
  }

  /** `enterWith` changes the current resource, so each task needs its own. @param {Task} task @param {Span} [span] */
  #callInOwnContext(task, span) {
    const handler = this.#handler;
    const call = span ? () => span.run(() => handler(task)) : handler;
    return this.#context.runInAsyncScope(() =>
      new AsyncResource('wrs-client.task').runInAsyncScope(call, undefined, task),
    );
  }
}
