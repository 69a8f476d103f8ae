// Lists, pauses and cancels the groups of a queue.
import { relayError } from './delivery.js';
import { channelPath } from './http.js';

/** @import { Http } from './http.js' */
/** @import { GroupInfo, Groups } from './types.js' */

/** @param {string} path @param {Record<string, string | number | undefined>} parameters */
function withQuery(path, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined);
  const query = String(new URLSearchParams(given.map(([name, value]) => [name, String(value)])));
  // The server refuses a plus sign for the space in a user's id.
  return query ? `${path}?${query.replaceAll('+', '%20')}` : path;
}

/** @param {any} fields @returns {GroupInfo} */
function parseGroup({
  group,
  tasks = 0,
  ready = 0,
  delayed = 0,
  blocked = 0,
  leased = 0,
  dead = 0,
  bytes = 0,
  ...rest
}) {
  const { full: isFull = false, paused: isPaused = false, pausedUntil = null } = rest;
  return { group, tasks, ready, delayed, blocked, leased, dead, bytes, isFull, isPaused, pausedUntil };
}

/** @param {Http} http @param {string} queue @param {{ limit?: number, group?: string, paused?: boolean }} selection @returns {Promise<Groups>} */
export async function loadGroups(http, queue, { limit, group, paused }) {
  const path = withQuery(channelPath(queue, 'groups'), { limit, group, paused: paused ? 'true' : undefined });
  let data;
  try {
    ({ data } = await http.request('GET', path, undefined, { needs: 'data' }));
  } catch (error) {
    // A namespace's queue exists only after its first task.
    if (relayError(error).code !== 'no-channel') throw error;
    data = { groups: group === undefined ? [] : [{ group }], complete: true };
  }
  return Object.defineProperty(data.groups.map(parseGroup), 'isComplete', { value: data.complete });
}

/**
 * Pauses or resumes a group, or without one the whole queue.
 * @param {Http} http @param {string} queue @param {'pause' | 'resume'} action @param {string | undefined} group @param {unknown} [body]
 */
export async function control(http, queue, action, group, body) {
  await http.request('POST', withQuery(channelPath(queue, action), { group }), body);
}

/** @param {Http} http @param {string} queue @param {string} group @returns {Promise<number>} */
export async function cancelGroup(http, queue, group) {
  const path = withQuery(channelPath(queue, 'tasks', 'all', 'cancel'), { group });
  const send = () => http.send('POST', path, undefined, { needs: 'data', isBulk: true });
  try {
    // A second attempt would not count the tasks that the first has deleted.
    return (await http.retry(send, { repeatable: false })).data.count;
  } catch (error) {
    // A namespace's queue exists only after its first task.
    if (relayError(error).code === 'no-channel') return 0;
    throw error;
  }
}
