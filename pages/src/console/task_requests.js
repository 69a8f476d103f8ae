// Reads tasks, their records and their groups from the API.

import { path, request, requestText } from './api.js';

/**
 * @typedef {object} Task
 * @property {string} cursor
 * @property {string} state
 * @property {number} attempts
 * @property {number} time
 * @property {string} type
 * @property {string} data
 * @property {string} [reason]
 * @property {number} [due]
 * @property {number} [deadline]
 * @property {string} [error]
 * @property {number | null} [failedAt] Null after an expired lease or a disconnect.
 * @property {string} [stack]
 * @property {string} [group]
 * @property {number} [priority] Missing if it is 0.
 * @property {string} [user]
 * @property {string} [name]
 * @property {number} [startedAt] Like `worker`, only on a task that is leased, or that ended during a lease.
 * @property {string} [worker]
 * @property {number} [finishedAt] Only on the record of a finished task.
 * @property {string} [result] JSON text, as the worker has sent it.
 * @property {boolean} [resultOmitted]
 * @property {string} [traceparent]
 */
/** @typedef {'ready' | 'delayed' | 'blocked' | 'leased' | 'dead'} State The state of a task that has not finished. */
/** @typedef {Record<State, number> & { group: string, tasks: number, bytes: number, full: boolean, paused: boolean, pausedUntil: number | null }} Group */

/** The largest page of `GET /groups`. */
export const GROUPS_MAX = 100;
/** A JSON string, with its colon if it is a key, or a character that delimits values. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*":?|[{}[\],]/g;

/**
 * Turns the value of each field `result` into a string with its JSON text. Parsing it would round large numbers, such as 64-bit ids.
 * @param {string} json
 */
function quoteResults(json) {
  let output = '';
  let copied = 0;
  /** Where the current result starts. @type {number | null} */
  let start = null;
  let depth = 0;
  for (const { 0: token, index } of json.matchAll(TOKENS)) {
    if (start === null) {
      if (token === '"result":') start = index + token.length;
    } else if (depth === 0 && (token === ',' || token === '}')) {
      output += json.slice(copied, start) + JSON.stringify(json.slice(start, index));
      copied = index;
      start = null;
    } else if (token === '{' || token === '[') {
      depth++;
    } else if (token === '}' || token === ']') {
      depth--;
    }
  }
  return output + json.slice(copied);
}

/**
 * @template {Task | Task[]} T
 * @param {string} resource
 * @param {import('./api.js').RequestOptions} options
 * @returns {Promise<{ data: T, group?: string, next?: string | null }>}
 */
export async function requestTasks(resource, options) {
  return JSON.parse(quoteResults(await requestText(resource, options)));
}

/**
 * Returns the next page of a list that has a task, or its last page. The server examines a limited number of tasks for each page of
 * a group, so that can be empty although more follow.
 * @param {string} id The queue.
 * @param {string} state
 * @param {import('./api.js').RequestOptions['query']} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<{ data: Task[], next?: string | null }>}
 */
export async function findTasks(id, state, query, signal) {
  for (;;) {
    /** @type {Awaited<ReturnType<typeof findTasks>>} */
    const page = await requestTasks(path('channels', id, 'tasks'), { query: { state, ...query }, signal });
    if (page.data.length > 0 || !page.next) return page;
    query = { ...query, after: page.next };
  }
}

/**
 * Returns the largest groups, the paused ones, or only the one in `query.group`.
 * @param {import('./task_actions.js').Queue} queue
 * @param {{ group?: string, limit?: number, paused?: 'true', after?: string }} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<{ groups: Group[], complete: boolean, asOf: string, next?: string | null }>}
 */
export async function readGroups({ id, token }, query, signal) {
  return (await request(path('channels', id, 'groups'), { query: { ...query, token }, signal })).data;
}

/**
 * Counts the tasks of a queue or a group. `asOf` limits a bulk action to these tasks. It is missing while the server is still
 * counting the groups of an older release.
 * @param {import('./task_actions.js').Queue} queue
 * @param {string} [group]
 * @returns {Promise<Partial<Record<State, number | null>> & { asOf?: string | null }>}
 */
export async function countTasks(queue, group) {
  const readQueue = async () => (await request(path('channels', queue.id), { query: { token: queue.token } })).data;
  const whole = group ? {} : await readQueue();
  if (whole.asOf) return whole;
  // A store of an older release has `asOf` from its first request for groups on.
  const { groups, complete, asOf } = await readGroups(queue, { group });
  if (!group) return await readQueue();
  return complete ? { ...groups[0], asOf } : {};
}
