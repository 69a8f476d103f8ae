// The buttons that run, cancel, retry and discard tasks.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { counted } from './format.js';
import { countTasks } from './task_requests.js';
import { code, definitions, rowButton, withId } from './widgets.js';

/**
 * @typedef {object} Queue
 * @property {string} id
 * @property {string} label Its name, or its id if it has none.
 * @property {string | undefined} token The channel's token.
 * @property {() => void} onChange
 */

/** A million tasks are cancelled in many steps. */
const CHANGE_TIMEOUT_MS = 600000;
const ACTIONS = {
  retry: { label: 'Retry', effect: 'Workers will get each task again, with no attempts used.', result: 'Retried' },
  discard: { label: 'Discard', effect: 'A discarded task is deleted and cannot be restored.', result: 'Discarded' },
  cancel: { label: 'Cancel', effect: 'A cancelled task is deleted and cannot be restored. A worker that has it loses its lease.', result: 'Cancelled' },
};

/**
 * @param {string} state
 * @param {string} [group]
 */
export const plural = (state, group) => `${state === 'dead' ? 'dead letters' : `${state} tasks`}${group ? ` of group ${group}` : ''}`;

/**
 * @param {Queue} queue
 * @param {string} cursor A task that waits for its delay or backoff.
 */
function runButton({ id, token, onChange }, cursor) {
  return rowButton('Run now', `task ${cursor}`, () => confirmChange({
    title: withId('Run task ', cursor, ' now?'),
    content: [html('p', {}, "Its delay or backoff ends. A pause and the queue's limits still apply, and so does the order of its group in an ordered queue.")],
    action: 'Run now',
    isHarmless: true,
    async run() {
      await request(path('channels', id, 'tasks', cursor, 'run'), { method: 'POST', query: { token } });
      onChange();
      return withId('Task ', cursor, ' is no longer delayed.');
    },
  }));
}

/**
 * @param {Queue} queue
 * @param {string} state
 * @param {string} cursor A task, or `all`.
 * @param {string} [group] Limits `all`.
 */
export function stateButtons(queue, state, cursor, group) {
  const { id, token, onChange } = queue;
  const isAll = cursor === 'all';
  /** @type {(keyof typeof ACTIONS)[]} */
  const actions = state === 'dead' ? ['retry', 'discard'] : ['cancel'];
  return actions.map((action) => {
    const { label: verb, effect, result } = ACTIONS[action];
    const [label, subject] = isAll ? [`${verb} all`, plural(state, group)] : [verb, `task ${cursor}`];
    const resource = path('channels', id, action === 'cancel' ? 'tasks' : 'dead', cursor, action);
    const query = { token, group, state: isAll && action === 'cancel' ? state : undefined };
    const count = html('span');
    const scope = html('dl', { class: 'facts' }, ...definitions({ Queue: code(queue.label), Group: group ? code(group) : 'all groups', Tasks: count }));
    async function prepare() {
      update(count, 'counting…');
      update(count, await countTasks(queue, state, group));
    }
    return rowButton(label, subject, () => confirmChange({
      title: isAll ? `${label} ${subject}?` : withId(`${label} task `, cursor, '?'),
      content: [isAll && scope, html('p', {}, effect)],
      prepare: isAll ? prepare : undefined,
      action: `${verb} ${isAll ? 'these tasks' : 'this task'}`,
      async run() {
        /** @type {{ data: { count: number } }} */
        const { data } = await request(resource, { method: 'POST', query, timeout: CHANGE_TIMEOUT_MS });
        onChange();
        return `${result} ${counted(data.count, 'task')}.`;
      },
    }));
  });
}

/**
 * @param {Queue} queue
 * @param {import('./task_requests.js').Task} task A task that has not finished.
 */
export function taskButtons(queue, { state, cursor, due }) {
  return html('div', { class: 'buttons' }, Boolean(due) && runButton(queue, cursor), ...stateButtons(queue, state, cursor));
}
