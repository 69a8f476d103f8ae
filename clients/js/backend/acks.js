// Acks with their results, and their batches. A value that cannot be stored never prevents its ack.
import { toJson } from '../src/json.js';
import { describe } from './failure.js';
import { JsonText, warn } from './http.js';

/** @import { Leased, Outcome } from './slots.js' */
/** @typedef {{ task: Leased, ack: Outcome }} Finished */

const RESULT_BYTES_MAX = 16 * 1024;
// This many take less than 16 KiB, a quarter of the server's default `max-body-size`.
const ACKS_MAX = 250;
// The results of one request, with their leases. Together with the acks, they stay below that default.
const RESULTS_BYTES_MAX = 40 * 1024;

/** @type {Outcome} */
export const ACK = { action: 'ack', options: {} };
/** @type {Outcome} */
export const ACK_WITHOUT_RESULT = { action: 'ack', options: { resultOmitted: true } };

/** Encodes `value` at once, because the application can still change it. @param {string | null} cursor @param {unknown} value @returns {Outcome} */
export function ackWith(cursor, value) {
  if (value === undefined) return ACK;
  try {
    if (ArrayBuffer.isView(value)) throw new TypeError('Cannot send bytes as JSON.');
    const result = toJson(value);
    const bytes = Buffer.byteLength(result);
    if (bytes <= RESULT_BYTES_MAX) return { action: 'ack', options: {}, result };
    warn(`The result of task ${cursor} is omitted, because it has ${bytes} bytes. The limit is ${RESULT_BYTES_MAX}.`);
  } catch (error) {
    warn(`The result of task ${cursor} is omitted, because it is not JSON: ${describe(error).split('\n', 1)[0]}`);
  }
  return ACK_WITHOUT_RESULT;
}

/** Removes as many acks from the start of `finished` as fit into one request, and at least one. @param {Finished[]} finished */
export function takeBatch(finished) {
  let [count, room] = [0, RESULTS_BYTES_MAX];
  for (const { task, ack } of finished) {
    if (ack !== ACK) room -= task.lease.length + '"":,'.length + Buffer.byteLength(ack.result ?? '');
    if (count === ACKS_MAX || (count && room < 0)) break;
    count += 1;
  }
  return finished.splice(0, count);
}

/** The body of a request for tasks that also acknowledges `batch`. @param {Finished[]} batch @param {object} fields */
export function batchBody(batch, fields) {
  const omitted = batch.filter(({ ack }) => ack === ACK_WITHOUT_RESULT).map(({ task }) => task.lease);
  const body = {
    acks: batch.map(({ task }) => task.lease),
    resultsOmitted: omitted.length ? omitted : undefined,
    ...fields,
  };
  const results = batch
    .filter(({ ack }) => ack.result)
    .map(({ task, ack }) => `${JSON.stringify(task.lease)}:${ack.result}`);
  return results.length ? new JsonText(`${JSON.stringify(body).slice(0, -1)},"results":{${results.join()}}}`) : body;
}
