// Runs the block of a stream, and decides how the stream ends and what the caller sees.
//
// A worker acknowledges a task when this returns. So it returns only if the block has returned, or a user has stopped the stream.
import { toJson } from '../src/json.js';
import { hasTimedOut, leasingClient } from './cancellation.js';
import { relayError } from './delivery.js';
import { RelayError, channelPath, warn } from './http.js';
import { StreamChannel, StreamClosed } from './stream-channel.js';
import { HEARTBEAT_SECONDS, SENDER, StreamSender } from './stream-sender.js';
import { isNack, isRelease } from './worker.js';

/** @import { Http } from './http.js' */
/** @import { Options } from './options.js' */
/** @import { StreamWriter, Task } from './types.js' */
/** @typedef {'retried' | 'failed' | 'cancelled'} Fate */

// A chain of causes can be a cycle.
const CAUSES_MAX = 8;
// If the first message fails in one of these ways, so would an end: no response, no right to send, or no such channel.
const HOPELESS_STATUSES = [0, 401, 403, 404];
const FORBIDDEN_STATUSES = [401, 403];
const LOOKUP = /** @type {const} */ ({ needs: 'data', inLoop: true });
const NO_QUEUE_WARNING =
  "The worker's token may not read its queue, and the stream's server does not have it. Write the stream through the worker's server, " +
  'as in "Relays beside a cluster" in the manual.';

const snapshot = (/** @type {unknown} */ value) => JSON.parse(toJson(value ?? null));

/**
 * @template T @param {Http} http @param {string} name @param {(out: StreamWriter) => T | Promise<T>} block @param {Options<'stream'>} options
 * @returns {Promise<T | undefined>}
 */
export async function writeStream(http, name, block, { task, interval, lastAttempt }) {
  if (interval !== undefined && !(interval >= 0 && interval <= HEARTBEAT_SECONDS)) {
    throw new RangeError(`interval must be 0 to ${HEARTBEAT_SECONDS} seconds.`);
  }
  const channel = new StreamChannel(http, name, task?.cancelled);
  const sender = new StreamSender(channel, { task, interval, lastAttempt });
  /** @type {StreamWriter} */
  const out = {
    write: (text) => sender.add((buffer) => buffer.write(text)),
    event: (value) => sender.add((buffer) => buffer.addEvent(value)),
    progress: (value) => sender.add((buffer) => buffer.setProgress(value)),
    signal: sender.signal,
    result: null,
    error: null,
  };
  Object.defineProperty(out, SENDER, { value: sender });

  /** Ends the stream, unless it has ended or another attempt will continue it. @param {unknown} [error] */
  async function endUnfinished(error) {
    if (channel.closedAs) return;
    try {
      const fate = await fateOf(http, task, lastAttempt, error);
      if (fate === 'cancelled') await channel.closeAsStopped();
      if (fate === 'failed') await endAsFailed(channel, out.error);
    } catch (failure) {
      if (!(failure instanceof StreamClosed)) {
        warn(`The stream ${name} stays open: ${/** @type {Error} */ (failure).message}`);
      }
    }
  }

  const onCancelled = () => sender.interrupt(task?.cancelled.reason);
  task?.cancelled.addEventListener('abort', onCancelled);
  if (task?.cancelled.aborted) onCancelled();
  let hasStarted = false;
  try {
    await sender.start();
    hasStarted = true;
    const returned = await block(out);
    const result = /** @type {T} */ (returned === undefined ? out.result : returned);
    await sender.drain();
    // A handler that returns because it was cancelled has not finished the stream.
    if (task?.cancelled.aborted) await endUnfinished();
    // What an interrupted block returns is never sent, so it must not hide the interruption.
    else await sender.finish(sender.signal.aborted ? null : snapshot(result));
    return result;
  } catch (error) {
    await sender.drain();
    if (hasStarted || !(error instanceof RelayError && HOPELESS_STATUSES.includes(error.status))) {
      await endUnfinished(error);
    }
    if (channel.closedAs !== 'stopped') throw error;
    if (!hasStarted) warn(`The stream ${name} was stopped before its block started.`);
    else if (!isCausedByStop(error)) warn(`The block of the stream ${name} has thrown after Stop.`, error);
    return undefined;
  } finally {
    task?.cancelled.removeEventListener('abort', onCancelled);
    channel.release();
  }
}

/** Readers must learn of the end even if `value` cannot be sent. @param {StreamChannel} channel @param {unknown} value */
async function endAsFailed(channel, value) {
  try {
    await channel.append({ end: 'failed', error: snapshot(value) });
  } catch (error) {
    const isValueAtFault =
      error instanceof RelayError
        ? error.status === 413 || error.code === 'storage-full'
        : !(error instanceof StreamClosed);
    if (!isValueAtFault || (value ?? null) === null) throw error;
    warn(`Cannot send out.error, so readers get null: ${/** @type {Error} */ (error).message}`);
    await channel.append({ end: 'failed', error: null });
  }
}

/** Libraries report an aborted signal with errors of their own, such as `AbortError` or `APIUserAbortError`. @param {any} error @returns {boolean} */
function isCausedByStop(error, depth = 0) {
  if (!error || depth > CAUSES_MAX) return false;
  if (error instanceof StreamClosed) return error.reason === 'stopped';
  if (/Abort/.test(`${error.name} ${error.constructor?.name}`)) return true;
  const causes = Array.isArray(error.errors) && error.errors.length ? error.errors : [error.cause];
  return causes.every((/** @type {unknown} */ cause) => isCausedByStop(cause, depth + 1));
}

/**
 * What becomes of the work after its block has thrown `error`, or was cancelled.
 * This asks the server that has leased the task, and uses `http` only if the worker's token may not read the queue.
 * @param {Http} http @param {Task | undefined} task @param {boolean | undefined} lastAttempt @param {unknown} error @returns {Promise<Fate>}
 */
async function fateOf(http, task, lastAttempt, error) {
  if (!task) return lastAttempt === false ? 'retried' : 'failed';
  const leasing = leasingClient(task.cancelled);
  if (leasing && leasing !== http) {
    try {
      const fate = await fateOfTask(leasing, task, lastAttempt, error);
      // With `ownTasks`, a task that the token may not read looks like a cancelled one.
      if (fate === 'cancelled' && task.queue) await leasing.send('GET', channelPath(task.queue), undefined, LOOKUP);
      return fate;
    } catch (failure) {
      if (!FORBIDDEN_STATUSES.includes(relayError(failure).status)) throw failure;
    }
    return fateOfTask(http, task, lastAttempt, error).catch((failure) => {
      if (failure?.status === 404 && !failure.isTemporary) warn(NO_QUEUE_WARNING);
      throw failure;
    });
  }
  return fateOfTask(http, task, lastAttempt, error);
}

/** @param {Http} http @param {Task} task @param {boolean | undefined} lastAttempt @param {unknown} error @returns {Promise<Fate>} */
async function fateOfTask(http, task, lastAttempt, error) {
  if (task.cancelled.aborted) {
    if (!hasTimedOut(task.cancelled)) return fateOfLostTask(http, task);
    // The worker fails this attempt whatever the block has thrown, unless someone has cancelled the task meanwhile.
    if ((await fateOfLostTask(http, task).catch(relayError)) === 'cancelled') return 'cancelled';
  } else if (isNack(error) && error.dead) {
    return 'failed';
  } else if (isRelease(error)) {
    return 'retried';
  }
  if (lastAttempt !== undefined) return lastAttempt ? 'failed' : 'retried';
  // The request of a webhook does not name its queue.
  if (!task.queue) return 'retried';
  const { attempts } = (await http.request('GET', channelPath(task.queue), undefined, LOOKUP)).data.queue;
  return attempts > 0 && task.attempt >= attempts ? 'failed' : 'retried';
}

/** @param {Http} http @param {Task} task */
async function fateOfLostTask(http, { queue, cursor }) {
  if (!queue) return 'retried';
  try {
    const { data } = await http.send('GET', channelPath(queue, 'tasks', String(cursor)), undefined, LOOKUP);
    return data.state === 'dead' ? 'failed' : 'retried';
  } catch (error) {
    if (error instanceof RelayError && error.code === 'no-task') return 'cancelled';
    throw error;
  }
}
