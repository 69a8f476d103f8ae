// Keeps a worker's slots filled with tasks, and reports their results.
//
// While the queue has a backlog, one request acknowledges the finished tasks and leases their successors. Such a request never waits, so
// a long poll asks for the slots that stay free. Each request reserves the slots that it asks for, so acks need not wait for the poll.
import { endOfIteration, now, sleep } from './clock.js';
import { Backoff, RelayError, channelPath, duration, temporary, warn } from './http.js';
import { isSuspect, postponement, quarantine } from './quarantine.js';

/** @import { Http } from './http.js' */
/** @import { LeaseLength } from './lease-length.js' */
/** @typedef {{ lease: string, cursor: string, attempt: number, leaseLost?: boolean }} Leased */
/** @typedef {{ action: 'ack' | 'nack' | 'release', options: Record<string, unknown> }} Result */

// A request for tasks is never abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
const WAIT = '2s';
// The time between two polls that must not wait at the server.
const SHORT_POLL_SECONDS = 0.25;
const LEASES_MAX = 1000;
// This many take less than 16 KiB, a quarter of the server's default `max-body-size`.
const ACKS_MAX = 250;
// How long acks use their own route after a node has ignored or refused `acks`. By then it may have been upgraded.
const SEPARATE_ACKS_MS = 10_000;

/** @type {Result} */
export const ACK = { action: 'ack', options: {} };

export class Slots {
  #http;
  #queue;
  #path;
  #leaseLength;
  #concurrency;
  #stop;
  #attempt;
  /** The tasks whose handlers run, or are about to. */
  #running = 0;
  /** The running tasks that `run` does not wait for. @type {Set<Leased>} */
  #stuck = new Set();
  /** The successful tasks whose acks have not been sent. @type {Leased[]} */
  #finished = [];
  /** The tasks whose results are being sent on their own routes. */
  #reporting = 0;
  /** The sum of the limits of the requests in flight. */
  #reserved = 0;
  #ackRequests = 0;
  #isPolling = false;
  #hasPolled = false;
  #isScheduled = false;
  /** Present while polls fail, as on a draining node. @type {Backoff | undefined} */
  #backoff;
  #separateAcksUntil = 0;
  /** @type {{ error: unknown } | undefined} */
  #failure;
  #onStopped = () => {};

  /**
   * @param {Http} http @param {string} queue @param {{ concurrency: number, leaseLength: LeaseLength, stop: AbortSignal }} options
   * @param {(task: Leased, leaseSeconds: number) => Promise<Result | null>} attempt Runs a task. The result is `null` if there is nothing to report.
   */
  constructor(http, queue, { concurrency, leaseLength, stop }, attempt) {
    this.#http = http;
    this.#queue = queue;
    this.#path = channelPath(queue, 'leases');
    this.#leaseLength = leaseLength;
    this.#concurrency = concurrency;
    this.#stop = stop;
    this.#attempt = attempt;
  }

  get running() {
    return this.#running;
  }

  get isStopping() {
    return Boolean(this.#failure) || this.#stop.aborted;
  }

  /** Ends after a stop or a failure, once all handlers have ended or are stuck, and the results are reported. */
  async run() {
    await new Promise((resolve) => {
      this.#onStopped = () => resolve(null);
      this.#advance();
    });
    if (this.#failure) throw this.#failure.error;
  }

  /** Stops leasing, and makes `run` throw `error`. @param {unknown} error */
  fail(error) {
    this.#failure ??= { error };
  }

  /** Like `fail`, and `run` no longer waits for the handler of `task`. @param {Leased} task @param {Error} error */
  markStuck(task, error) {
    warn(error.message);
    this.fail(error);
    this.#stuck.add(task);
    this.#advance();
  }

  /** How many tasks the next request may ask for. */
  #limit() {
    if (this.isStopping) return 0;
    const free = this.#concurrency - this.#running - this.#finished.length - this.#reporting - this.#reserved;
    return Math.max(0, Math.min(free, LEASES_MAX));
  }

  /** Starts the requests that are due. */
  #advance() {
    while (this.#finished.length) {
      const tasks = this.#finished.splice(0, ACKS_MAX);
      if (this.#backoff || now() < this.#separateAcksUntil) for (const task of tasks) this.#report(task, ACK);
      else this.#ackAndLease(tasks);
    }
    if (this.#isPolling) return;
    if (this.#limit()) this.#poll();
    else if (this.isStopping && this.#running === this.#stuck.size && !this.#reporting && !this.#ackRequests) this.#onStopped();
  }

  /** Lets the handlers that end in this iteration of the event loop share a request. */
  async #advanceSoon() {
    this.#isScheduled = true;
    await endOfIteration();
    this.#isScheduled = false;
    this.#advance();
  }

  async #poll() {
    this.#isPolling = true;
    try {
      if (!this.#leaseLength.isKnown) await this.#leaseLength.read(this.#stop);
      if (quarantine.pausesLeasing) await quarantine.endOfPause(this.#stop);
      // A suspect can block the process until it crashes, and the tasks that an open poll receives meanwhile would lose an attempt.
      const isBesideSuspect = quarantine.isOccupied;
      // The first request creates a named queue, whose `lease` can be read after that.
      const mayWait = !isBesideSuspect && (this.#leaseLength.isKnown || this.#hasPolled);
      const count = await this.#lease(mayWait ? WAIT : undefined);
      this.#hasPolled = true;
      this.#backoff = undefined;
      if (isBesideSuspect && !count) await sleep(SHORT_POLL_SECONDS, this.#stop);
    } catch (error) {
      await this.#backOff(error).catch((fatal) => this.fail(fatal));
    }
    this.#isPolling = false;
    this.#advance();
  }

  /** Starts tasks in the free slots, and returns their number. @param {string} [wait] */
  async #lease(wait) {
    const [limit, { seconds }] = [this.#limit(), this.#leaseLength];
    if (!limit) return 0;
    this.#reserved += limit;
    quarantine.beginRequest();
    try {
      const { data } = await this.#http.send('POST', this.#path, { limit, wait, for: duration(seconds) });
      for (const task of data) this.#start(task, seconds);
      return data.length;
    } finally {
      this.#reserved -= limit;
      quarantine.endRequest();
    }
  }

  /** Throws `caught` unless a later poll can succeed. @param {unknown} caught */
  async #backOff(caught) {
    const error = temporary(caught);
    warn(`Cannot lease from ${this.#queue}: ${error.message}`);
    await sleep((this.#backoff ??= new Backoff()).after(error), this.#stop);
  }

  /** @param {Leased[]} tasks */
  async #ackAndLease(tasks) {
    // Only a poll can read the length of leases, or wait for the end of a pause.
    const limit = this.#leaseLength.isKnown && !quarantine.pausesLeasing ? this.#limit() : 0;
    const { seconds } = this.#leaseLength;
    this.#reserved += limit;
    this.#ackRequests += 1;
    quarantine.beginRequest();
    let unconfirmed = tasks;
    try {
      const { data, acks } = await this.#http.send('POST', this.#path, { acks: tasks.map(({ lease }) => lease), limit, for: duration(seconds) });
      // An older node ignores `acks`, and still responds with 200 and new tasks.
      if (acks?.length === tasks.length) unconfirmed = tasks.filter((_, index) => acks[index].type !== 'ok');
      else this.#separateAcksUntil = now() + SEPARATE_ACKS_MS;
      for (const task of data) this.#start(task, seconds);
    } catch (error) {
      // A refusal that does not concern `acks` ends the worker at its next poll.
      if (error instanceof RelayError && error.isTemporary) warn(`Cannot lease from ${this.#queue}: ${error.message}`);
      else this.#separateAcksUntil = now() + SEPARATE_ACKS_MS;
    }
    for (const task of unconfirmed) this.#report(task, ACK);
    this.#reserved -= limit;
    this.#ackRequests -= 1;
    quarantine.endRequest();
    this.#advance();
  }

  /** @param {Leased} task @param {number} leaseSeconds */
  async #start(task, leaseSeconds) {
    if (isSuspect(task) && quarantine.isOccupied) {
      this.#report(task, postponement());
      return;
    }
    this.#running += 1;
    try {
      const result = await this.#attempt(task, leaseSeconds);
      if (result === ACK) this.#finished.push(task);
      else if (result) this.#report(task, result);
    } catch (error) {
      this.fail(error);
    }
    this.#running -= 1;
    this.#stuck.delete(task);
    if (!this.#running) this.#advance();
    else if (!this.#isScheduled) this.#advanceSoon();
  }

  /** Sends one result on its own route, with retries. @param {Pick<Leased, 'lease' | 'cursor'>} task @param {Result} result */
  async #report({ lease, cursor }, { action, options }) {
    this.#reporting += 1;
    quarantine.beginRequest();
    try {
      await this.#http.request('POST', channelPath(this.#queue, 'leases', lease, action), options);
    } catch (error) {
      const { status, message } = /** @type {RelayError} */ (error);
      // A stack can exceed a low `max-body-size`. The nack matters more.
      if (status === 413 && options.stack) await this.#report({ lease, cursor }, { action, options: { ...options, stack: undefined } });
      else warn(`Cannot ${action} task ${cursor}: ${message}`);
    }
    this.#reporting -= 1;
    quarantine.endRequest();
    if (!this.#isScheduled) this.#advanceSoon();
  }
}
