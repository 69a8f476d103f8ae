// Looks up a task or its record, and waits for its result.
import { now, sleep } from './clock.js';
import { parseTaskInfo } from './events.js';
import { RelayError, channelPath } from './http.js';

/** @import { Http } from './http.js' */
/** @import { NoResultReason, TaskInfo } from './types.js' */

const POLL_SECONDS_MIN = 0.05;
const POLL_SECONDS_MAX = 1;
const POLL_GROWTH = 1.5;
// The last poll is sent at the deadline, and still needs time for its response.
const RESPONSE_SECONDS_MIN = 5;

export class NoResult extends Error {
  name = 'NoResult';

  /** @param {string} [message] @param {{ reason?: NoResultReason, task?: TaskInfo | null }} options */
  constructor(message, { reason = 'missing', task = null } = {}) {
    super(message);
    this.reason = reason;
    this.task = task;
  }
}

/** Retries end at `deadline`, if that comes before `retryFor` has passed. @param {Http} http @param {string} queue @param {string} cursor */
export async function loadTask(http, queue, cursor, deadline = Infinity, inLoop = false) {
  const path = `${channelPath(queue, 'tasks', cursor)}?finished=true`;
  const attempt = () =>
    http.send('GET', path, undefined, {
      timeout: Math.max((deadline - now()) / 1000, RESPONSE_SECONDS_MIN),
      needs: 'data',
      inLoop,
    });
  try {
    return parseTaskInfo((await http.retry(attempt, { until: deadline })).data);
  } catch (error) {
    // A proxy's 404 has no code, and says nothing about the task.
    if (error instanceof RelayError && (error.code === 'no-task' || error.code === 'no-channel')) return null;
    throw error;
  }
}

/** @param {Http} http @param {string} queue @param {string} cursor */
export async function waitForResult(http, queue, cursor, timeout = Infinity) {
  if (timeout < 0) throw new RangeError('timeout must be at least 0 seconds.');
  const deadline = now() + timeout * 1000;
  // The first lookup fails at once, like any single call.
  let task = await loadTask(http, queue, cursor, deadline);
  for (let pause = POLL_SECONDS_MIN; ; pause = Math.min(pause * POLL_GROWTH, POLL_SECONDS_MAX)) {
    if (!task) {
      throw new NoResult(
        `${queue} has no task ${cursor}. A finished task is known only for as long as the queue's setting "keep" says.`,
      );
    }
    const { state } = task;
    if (task.isResultOmitted) {
      throw new NoResult(`Task ${cursor} has succeeded, but its result was omitted. See the log of its worker.`, {
        reason: 'omitted',
        task,
      });
    }
    if (state === 'succeeded') return task.result;
    if (state === 'dead') {
      throw new NoResult(`Task ${cursor} is a dead letter: ${task.error ?? task.reason}`, { reason: state, task });
    }
    if (state === 'cancelled' || state === 'replaced') {
      throw new NoResult(`Task ${cursor} was ${state}.`, { reason: state, task });
    }
    const remaining = (deadline - now()) / 1000;
    if (remaining <= 0) {
      throw new DOMException(`Task ${cursor} is still ${state} after ${timeout} seconds.`, 'TimeoutError');
    }
    await sleep(Math.min(pause, remaining));
    task = await loadTask(http, queue, cursor, deadline, true);
  }
}
