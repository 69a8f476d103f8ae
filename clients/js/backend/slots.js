// Keeps a worker's slots filled with tasks, and reports their results.
//
// While the queue has a backlog, one request acknowledges the finished tasks and leases their successors. Such a request never waits, so
// a long poll asks for the slots that stay free. Each request reserves the slots that it asks for, so acks need not wait for the poll.
import { ACK_WITHOUT_RESULT, batchBody, takeBatch } from './acks.js';
import { endOfIteration, now, sleep } from './clock.js';
import { relayError } from './delivery.js';
import { errorText } from './failure.js';
import { Backoff, JsonText, RelayError, channelPath, duration, temporary, warn, warnOfRetry } from './http.js';
import { isSuspect, postponement, quarantine } from './quarantine.js';
import { ForeignResponse } from './responses.js';

/** @import { Finished } from './acks.js' */
/** @import { Http } from './http.js' */
/** @import { LeaseLength } from './lease-length.js' */
/** @typedef {{ lease: string, cursor: string, attempt: number, leaseLost?: boolean }} Leased */
/** @typedef {{ delay?: string, at?: string, [option: string]: unknown }} OutcomeOptions */
/** @typedef {{ action: 'ack' | 'nack' | 'release', options: OutcomeOptions, result?: string }} Outcome `result` is JSON. */

// A request for tasks is never abandoned, because a lost response costs an attempt. A stopping worker asks the server to end the wait
// instead. If that fails, this is how long an idle worker takes to stop.
const WAIT = '2s';
// The request to end the wait can overtake the poll. So it is sent after this time, and repeated at intervals that double.
const END_WAIT_SECONDS = 0.01;
// The time between two polls that must not wait at the server.
const SHORT_POLL_SECONDS = 0.25;
const LEASES_MAX = 1000;
// How long acks use their own route after a batch was refused or got no results. Further batches would only add requests.
const SEPARATE_ACKS_MS = 10_000;
// A queue without `keep` would repeat this in every response. The worker warns once if results are not stored.
const EXPECTED_WARNING = /^A result was not stored, because the queue/;

export class Slots {
  #http;
  #queue;
  #path;
  #leaseLength;
  #concurrency;
  #stop;
  #attempt;
  #name;
  #expectsRecords;
  /** The tasks whose handlers run, or are about to. */
  #running = 0;
  /** The running tasks that `run` does not wait for. @type {Set<Leased>} */
  #stuck = new Set();
  /** The successful tasks whose acks have not been sent. @type {Finished[]} */
  #finished = [];
  /** The tasks whose results are being sent on their own routes. */
  #reporting = 0;
  /** The sum of the limits of the requests in flight. */
  #reserved = 0;
  #ackRequests = 0;
  #isPolling = false;
  /** Aborted when the latest poll that waits at the server has ended. @type {AbortController | undefined} */
  #waiting;
  #hasPolled = false;
  #isScheduled = false;
  /** Present while polls fail, as on a draining node. @type {Backoff | undefined} */
  #backoff;
  #separateAcksUntil = 0;
  /** @type {{ error: unknown } | undefined} */
  #failure;
  #onStopped = () => {};

  /**
   * @param {Http} http @param {string} queue @param {{ concurrency: number, leaseLength: LeaseLength, name: string, results: boolean, stop: AbortSignal }} options
   * @param {(task: Leased, leaseSeconds: number) => Promise<Outcome | null>} attempt Runs a task. The result is `null` if there is nothing to report.
   */
  constructor(http, queue, { concurrency, leaseLength, name, results, stop }, attempt) {
    this.#http = http;
    this.#queue = queue;
    this.#path = channelPath(queue, 'leases');
    this.#leaseLength = leaseLength;
    this.#concurrency = concurrency;
    this.#stop = stop;
    this.#attempt = attempt;
    this.#name = name;
    this.#expectsRecords = results;
  }

  get running() {
    return this.#running;
  }

  get isStopping() {
    return Boolean(this.#failure) || this.#stop.aborted;
  }

  /** Ends after a stop or a failure, once all handlers have ended or are stuck, and the results are reported. */
  async run() {
    const onStop = () => this.#endWait();
    this.#stop.addEventListener('abort', onStop);
    await new Promise((resolve) => {
      this.#onStopped = () => resolve(null);
      this.#advance();
    });
    this.#stop.removeEventListener('abort', onStop);
    if (this.#failure) throw this.#failure.error;
  }

  /** Stops leasing, and makes `run` throw `error`. @param {unknown} error */
  fail(error) {
    this.#failure ??= { error };
    this.#endWait();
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
      const batch = takeBatch(this.#finished);
      if (this.#backoff || now() < this.#separateAcksUntil) for (const { task, ack } of batch) this.#report(task, ack);
      else this.#ackAndLease(batch);
    }
    if (this.#isPolling) return;
    if (this.#limit()) {
      this.#poll();
    } else if (this.isStopping && this.#running === this.#stuck.size && !this.#reporting && !this.#ackRequests) {
      this.#onStopped();
    }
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
    const waiting = wait ? new AbortController() : undefined;
    this.#waiting = waiting;
    try {
      // The name is not in the query, which would no longer match an application's mock of this route.
      const { data, keep } = await this.#post(this.#path, { limit, wait, for: duration(seconds), worker: this.#name });
      this.#startAll(data, seconds, keep);
      return data.length;
    } finally {
      // The default reason is an exception, whose stack trace is slow to build.
      waiting?.abort(null);
      this.#reserved -= limit;
      quarantine.endRequest();
    }
  }

  /** Makes the server respond to the waiting poll now. A failure only means that the poll ends later. */
  async #endWait() {
    if (!this.#waiting) return;
    const stop = this.#waiting.signal;
    this.#waiting = undefined;
    const body = { acks: [], limit: 0, worker: this.#name };
    for (let seconds = END_WAIT_SECONDS; ; seconds *= 2) {
      await sleep(seconds, stop);
      if (stop.aborted) return;
      await this.#http.send('POST', this.#path, body, { needs: 'data', stop }).catch(() => {});
    }
  }

  /** Throws `caught` unless a later poll can succeed. @param {unknown} caught */
  async #backOff(caught) {
    const error = temporary(caught);
    warnOfRetry(`Cannot lease from ${this.#queue}`, error);
    await sleep((this.#backoff ??= new Backoff()).after(error), this.#stop);
  }

  /** @param {Finished[]} batch */
  async #ackAndLease(batch) {
    // Only a poll can read the length of leases, or wait for the end of a pause.
    const limit = this.#leaseLength.isKnown && !quarantine.pausesLeasing ? this.#limit() : 0;
    const { seconds } = this.#leaseLength;
    this.#reserved += limit;
    this.#ackRequests += 1;
    quarantine.beginRequest();
    let unconfirmed = batch;
    try {
      const { data, acks, keep } = await this.#post(
        this.#path,
        batchBody(batch, { limit, for: duration(seconds), worker: this.#name }),
      );
      // Only its result confirms an ack. An application's mock of this route may return none.
      if (acks?.length === batch.length) unconfirmed = batch.filter((_, index) => acks[index].type !== 'ok');
      else this.#separateAcksUntil = now() + SEPARATE_ACKS_MS;
      this.#startAll(data, seconds, keep);
    } catch (error) {
      // A refusal that does not concern `acks` ends the worker at its next poll.
      if (error instanceof RelayError && error.isTemporary) warnOfRetry(`Cannot lease from ${this.#queue}`, error);
      else this.#separateAcksUntil = now() + SEPARATE_ACKS_MS;
    }
    for (const { task, ack } of unconfirmed) this.#report(task, ack);
    this.#reserved -= limit;
    this.#ackRequests -= 1;
    quarantine.endRequest();
    this.#advance();
  }

  /** @param {string} path @param {unknown} body */
  #post(path, body) {
    const needs = path === this.#path ? 'data' : undefined;
    return this.#http.send('POST', path, body, { expected: EXPECTED_WARNING, needs, inLoop: true });
  }

  /** @param {Leased[]} tasks @param {number} leaseSeconds @param {number} [keep] The queue's setting, if it keeps records. */
  #startAll(tasks, leaseSeconds, keep) {
    if (this.#expectsRecords && tasks.length && !keep) {
      this.#expectsRecords = false;
      warn(`${this.#queue} stores no results. Set "queue.keep" in its settings.`);
    }
    for (const task of tasks) this.#start(task, leaseSeconds);
  }

  /** @param {Leased} task @param {number} leaseSeconds */
  async #start(task, leaseSeconds) {
    if (isSuspect(task) && quarantine.isOccupied) {
      this.#report(task, postponement());
      return;
    }
    this.#running += 1;
    try {
      const outcome = await this.#attempt(task, leaseSeconds);
      if (outcome?.action === 'ack') this.#finished.push({ task, ack: outcome });
      else if (outcome) this.#report(task, outcome);
    } catch (error) {
      this.fail(error);
    }
    this.#running -= 1;
    this.#stuck.delete(task);
    if (!this.#running) this.#advance();
    else if (!this.#isScheduled) this.#advanceSoon();
  }

  /** Sends a release that pauses its group, or else a plain one. @param {string} path @param {OutcomeOptions} options */
  async #pauseGroup(path, options) {
    try {
      await this.#post(path, options);
    } catch (caught) {
      const error = relayError(caught);
      // A task without a group gets 400.
      const isRefused = error.status === 400 || error.code === 'too-many-paused-groups';
      if (!isRefused || error instanceof ForeignResponse) throw error;
      // Retries would let the lease expire, which costs an attempt. Pausing the queue instead would stop the other groups.
      await this.#post(path, { ...options, pause: undefined });
      warn(`A task of ${this.#queue} was released without pausing its group: ${error.message}`);
    }
  }

  /** Sends one outcome on its own route, with retries. @param {Pick<Leased, 'lease' | 'cursor'>} task @param {Outcome} outcome */
  async #report({ lease, cursor }, { action, options, result }, since = now()) {
    this.#reporting += 1;
    quarantine.beginRequest();
    try {
      const body = result ? new JsonText(`{"result":${result}}`) : options;
      const path = channelPath(this.#queue, 'leases', lease, action);
      const send = () => (options.pause === 'group' ? this.#pauseGroup(path, options) : this.#post(path, body));
      await this.#http.retry(send, { since });
    } catch (error) {
      const { status, code, message } = /** @type {RelayError} */ (error);
      if (result) {
        // Any error counts, because a proxy can refuse a body with any status, or by closing the connection.
        warn(`The result of task ${cursor} is omitted, because its ack has failed: ${message}`);
        await this.#report({ lease, cursor }, ACK_WITHOUT_RESULT, since);
      } else if (status === 403 && options.pause) {
        // The next tasks would reach the service that the pause was meant to protect.
        this.fail(
          new RelayError(`The worker has stopped, because it may not pause ${this.#queue}: ${message}`, status, code),
        );
        await this.#report({ lease, cursor }, { action, options: { ...options, pause: undefined } }, since);
      } else if (status === 400 && options.at) {
        warn(`The attempt at task ${cursor} fails, because the server has refused its time: ${message}`);
        const failure = { ...options, at: undefined, pause: undefined, error: options.error ?? errorText(message) };
        await this.#report({ lease, cursor }, { action: 'nack', options: failure }, since);
      } else if (status === 413 && options.stack) {
        // A stack can exceed a low `max-body-size`. The nack matters more.
        await this.#report({ lease, cursor }, { action, options: { ...options, stack: undefined } });
      } else {
        warn(`Cannot ${action} task ${cursor}: ${message}`);
      }
    }
    this.#reporting -= 1;
    quarantine.endRequest();
    if (!this.#isScheduled) this.#advanceSoon();
  }
}
