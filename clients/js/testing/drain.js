// Runs the tasks of a queue one at a time for a test. types.d.ts documents it.
import { startTimer } from '../backend/clock.js';
import { describe } from '../backend/failure.js';
import { RelayError, channelPath } from '../backend/http.js';
import { readOptions } from '../backend/options.js';
import { Nack, checkHandler, isNack, isRelease } from '../backend/worker.js';

/** @import { Relay, Task } from '../backend/types.js' */
/** @import { OutboxWatch } from './outbox-watch.js' */

// A task that always adds another must not hang the test.
const ATTEMPTS_MAX = 1000;
// A task can wait in a debugger, where nothing extends its lease.
const LEASE = '12h';
// How long a ready task may be held back, for example by its queue's `rate`.
const WAIT_SECONDS = 10;
// It replaces the backoff, so that the speed of a test does not decide whether a retry runs.
const RETRY_DELAY = '1d';

/** @param {Relay} relay @param {string} queue @param {(task: Task) => unknown} handler @param {unknown} options @param {{ outbox?: OutboxWatch, attemptsMax?: number }} context */
export async function drain(relay, queue, handler, options = {}, { outbox, attemptsMax = ATTEMPTS_MAX } = {}) {
  checkHandler(handler);
  const { delayed = false } = readOptions('drain', options);
  const find = (/** @type {boolean} */ mayBeDelayed) => findReady(relay, queue, mayBeDelayed);
  for (let count = 0; ; count += 1) {
    const settings = await (outbox ? outbox.waitForTask(queue, find, delayed) : find(delayed));
    if (!settings) return count;
    if (count === attemptsMax) {
      throw new Error(`${queue} still has tasks after ${attemptsMax} have run. Does one always add another?`);
    }
    await runNext(relay, queue, handler, settings.keep > 0);
  }
}

/** Returns the queue's settings if a task is ready. With `delayed`, this makes the earliest one ready if no other is. @param {Relay} relay @param {string} queue @param {boolean} delayed */
async function findReady(relay, queue, delayed) {
  for (;;) {
    let counts;
    try {
      counts = (await relay.request('GET', channelPath(queue))).data;
    } catch (error) {
      // A namespace's queue exists only after its first task.
      if (error instanceof RelayError && error.code === 'no-channel') return null;
      throw error;
    }
    if (counts.paused) return null;
    // Without a count, the request for a lease finds out, or says that this is no queue.
    if (counts.ready !== 0) return counts.queue ?? {};
    if (!delayed || !counts.delayed) return null;
    const earliest = await earliestDelayed(relay, queue);
    if (earliest) await relay.request('POST', channelPath(queue, 'tasks', earliest.cursor, 'run'));
  }
}

/** @param {Relay} relay @param {string} queue @returns {Promise<{ cursor: string, due: number } | undefined>} */
async function earliestDelayed(relay, queue) {
  const query = new URLSearchParams({ state: 'delayed' });
  let earliest;
  for (;;) {
    const { data, next } = await relay.request('GET', `${channelPath(queue, 'tasks')}?${query}`);
    for (const task of data) if (!earliest || task.due < earliest.due) earliest = task;
    if (next === null) return earliest;
    query.set('after', next);
  }
}

/** Runs a worker for one attempt, and then throws what the handler has thrown. @param {Relay} relay @param {string} queue @param {(task: Task) => unknown} handler @param {boolean} results */
async function runNext(relay, queue, handler, results) {
  const stop = new AbortController();
  const cancelTimer = startTimer(WAIT_SECONDS, () => stop.abort());
  /** @type {unknown[]} */
  const thrown = [];
  let hasRun = false;
  /** @param {Task} task */
  const handle = async (task) => {
    hasRun = true;
    stop.abort();
    try {
      return await handler(task);
    } catch (error) {
      if (isRelease(error)) throw error;
      thrown.push(error);
      if (isNack(error) && (error.dead || (error.at ?? error.delay ?? null) !== null)) throw error;
      throw new Nack(isNack(error) ? error.message : describe(error), { delay: RETRY_DELAY });
    }
  };
  await relay.work(queue, handle, { lease: LEASE, results, stop: stop.signal }).finally(cancelTimer);
  if (thrown.length) throw thrown[0];
  if (!hasRun) {
    throw new Error(
      `${queue} has a ready task, but has not leased it within ${WAIT_SECONDS}s. Check the queue's rate and concurrency.`,
    );
  }
}
