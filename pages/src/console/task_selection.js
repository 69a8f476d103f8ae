// The tasks that the dialog of a bulk action has counted. The action affects no others.
//
// With `asOf`, the server changes only the tasks that have stayed in their state since the count. That misses a task that has left the
// state and returned, as a failing one does all the time. So a small selection also remembers its tasks, and changes those one by one.
// The cancel of one task works in any state, so that must leave out the tasks that a worker could start meanwhile.

import { hasStatus, path, request } from './api.js';
import { countTasks, requestTasks } from './task_requests.js';

/** @import { Action, Queue } from './task_actions.js' */
/** @import { State, Task } from './task_requests.js' */

/** A million tasks are cancelled in many steps. */
const CHANGE_TIMEOUT_MS = 600000;
/** @type {State[]} */
const WAITING = ['ready', 'delayed', 'blocked'];
/** The most tasks that a selection remembers. It is also the largest page of `GET /tasks`. */
const REMEMBERED_MAX = 1000;
/** The server shortens a page of large tasks. */
const PAGES_MAX = 10;
const PARALLEL_CHANGES = 6;
/** A delayed task that is due sooner is not cancelled one by one. */
const START_MARGIN_MS = 1000;

/**
 * Returns the number of changed tasks.
 * @param {Queue} queue
 * @param {Action} action
 * @param {string} cursor A task, or `all`.
 * @param {{ state?: string, group?: string, asOf?: string }} filters Limit `all`.
 * @returns {Promise<number>}
 */
export async function changeTasks({ id, token }, action, cursor, filters = {}) {
  const resource = path('channels', id, action === 'cancel' ? 'tasks' : 'dead', cursor, action);
  return (await request(resource, { method: 'POST', query: { token, ...filters }, timeout: CHANGE_TIMEOUT_MS })).data.count;
}

/**
 * Returns the cursors of the first tasks in a state, each with a text that changes when the task runs again.
 * @param {Queue} queue
 * @param {State} state
 * @param {string} [group]
 */
async function listTasks({ id, token }, state, group) {
  /** @type {Map<string, string>} */
  const tasks = new Map();
  for (let pages = 1, after; ; pages++) {
    /** @type {{ data: Task[], next?: string | null }} */
    const page = await requestTasks(path('channels', id, 'tasks'), { query: { state, group, after, limit: REMEMBERED_MAX, token } });
    for (const { cursor, startedAt, failedAt } of page.data) tasks.set(cursor, `${startedAt} ${failedAt}`);
    if (!page.next || pages === PAGES_MAX) return { tasks, isComplete: !page.next };
    after = page.next;
  }
}

/**
 * Counts the tasks for an action. `total` is NaN if it is unknown. Without `isLimited`, the action can affect other tasks too.
 * @param {Queue} queue
 * @param {Action} action
 * @param {{ state?: State, group?: string }} filters Without a state, it selects all waiting tasks of the group.
 */
export async function selectTasks(queue, action, { state, group }) {
  const counts = await countTasks(queue, group);
  const asOf = counts.asOf ?? undefined;
  const sum = (state ? [state] : WAITING).reduce((sum, state) => sum + (counts[state] ?? NaN), 0);
  // This list is newer than `asOf`, so it has every task that the server can change.
  const canStart = state === 'ready' || state === 'blocked';
  const listed = state && !canStart && asOf && sum <= REMEMBERED_MAX ? await listTasks(queue, state, group) : undefined;
  const remembered = listed?.isComplete ? listed.tasks : undefined;
  const total = remembered?.size ?? sum;
  /** It survives a failed attempt. */
  let changed = 0;
  /** The dead letters that have failed again since the count. @type {string[] | undefined} */
  let failedAgain;

  /**
   * The remembered tasks that are in the state now.
   * @param {(before: string, now: string) => boolean} isWanted
   */
  async function findRemembered(isWanted) {
    if (!remembered || !state) return [];
    const { tasks } = await listTasks(queue, state, group);
    return [...tasks].filter(([cursor, now]) => remembered.has(cursor) && isWanted(remembered.get(cursor) ?? '', now)).map(([cursor]) => cursor);
  }

  /** @param {string} cursor */
  async function changeOne(cursor) {
    try {
      if (action === 'cancel') {
        // The list may be seconds old.
        const task = (await request(path('channels', queue.id, 'tasks', cursor), { query: { token: queue.token } })).data;
        if (task.state !== state || state === 'delayed' && task.due < Date.now() + START_MARGIN_MS) return;
      }
      const count = await changeTasks(queue, action, cursor);
      changed += count;
    } catch (error) {
      if (!hasStatus(error, 404)) throw error;
    }
  }

  return {
    total,
    /** The tasks that the server cancels too if they wait again by then. */
    leased: state ? 0 : counts.leased ?? 0,
    isLimited: Boolean(asOf),
    isRemembered: Boolean(remembered),
    /** Returns the number of changed tasks. */
    async change() {
      // A task that the next request retries can fail again at once, and must not be retried twice.
      if (action === 'retry') failedAgain ??= await findRemembered((before, now) => before !== now);
      changed += await changeTasks(queue, action, 'all', { state: action === 'cancel' ? state : undefined, group, asOf });
      const rest = failedAgain ?? (changed < total ? await findRemembered(() => true) : []);
      // Retried tasks keep their order.
      const width = action === 'retry' ? 1 : PARALLEL_CHANGES;
      while (rest.length > 0) await Promise.all(rest.splice(0, width).map(changeOne));
      return changed;
    },
  };
}
