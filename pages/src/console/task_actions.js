// The buttons that run, cancel, retry and discard tasks.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { counted, exact } from './format.js';
import { countTasks } from './task_requests.js';
import { code, definitions, rowButton, withId } from './widgets.js';

/** @import { State } from './task_requests.js' */
/** @typedef {keyof typeof ACTIONS} Action */
/**
 * @typedef {object} Queue
 * @property {string} id
 * @property {string} label Its name, or its id if it has none.
 * @property {string | undefined} token The channel's token.
 * @property {() => void} onChange
 */

/** A million tasks are cancelled in many steps. */
const CHANGE_TIMEOUT_MS = 600000;
/** @type {State[]} */
const WAITING = ['ready', 'delayed', 'blocked'];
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
 * @param {Action} action
 * @param {string} cursor A task, or `all`.
 * @param {{ state?: string, group?: string, asOf?: string }} selection Limits `all`.
 */
async function change({ id, token, onChange }, action, cursor, selection = {}) {
  const resource = path('channels', id, action === 'cancel' ? 'tasks' : 'dead', cursor, action);
  /** @type {{ data: { count: number } }} */
  const { data } = await request(resource, { method: 'POST', query: { token, ...selection }, timeout: CHANGE_TIMEOUT_MS });
  onChange();
  return `${ACTIONS[action].result} ${counted(data.count, 'task')}.`;
}

/**
 * Asks before a change of many tasks. The server applies it only to the tasks that the dialog has counted. Where it cannot, the operator
 * must agree to that.
 * @param {Queue} queue
 * @param {Action} action
 * @param {{ state?: State, group?: string }} selection Without a state, it is all waiting tasks of the group.
 * @param {{ title: Node | string, effect: string }} texts
 */
function askToChangeAll(queue, action, { state, group }, { title, effect }) {
  const [count, consent] = [html('span', {}, 'counting…'), html('div')];
  /** @type {string | undefined} */
  let asOf;
  confirmChange({
    title,
    content: [html('dl', { class: 'facts' }, ...definitions({ Queue: code(queue.label), Group: group ? code(group) : 'all groups', Tasks: count })), html('p', {}, effect, group && ' Tasks that the user of this name has added without a group are counted here, but stay.'), consent],
    async prepare() {
      const counts = await countTasks(queue, group);
      const numbers = (state ? [state] : WAITING).map((state) => counts[state] ?? NaN);
      const total = numbers.reduce((sum, number) => sum + number);
      update(count, Number.isNaN(total) ? 'unknown' : exact(total));
      asOf = counts.asOf ?? undefined;
      update(consent, ...asOf ? [html('p', { class: 'hint' }, 'Tasks that arrive after this count are not affected.')] : [
        html('p', { class: 'notice warn' }, 'The server cannot limit this change to counted tasks yet, because it is still counting those of an older release.'),
        html('label', { class: 'check' }, html('input', { type: 'checkbox', required: true }), 'Include tasks that are not counted here'),
      ]);
    },
    action: `${ACTIONS[action].label} these tasks`,
    run: () => change(queue, action, 'all', { state: action === 'cancel' ? state : undefined, group, asOf }),
  });
}

/** @type {(state: string) => Action[]} */
const actionsIn = (state) => state === 'dead' ? ['retry', 'discard'] : ['cancel'];

/**
 * The buttons that change all tasks in a state.
 * @param {Queue} queue
 * @param {State} state
 * @param {string} [group]
 */
export function stateButtons(queue, state, group) {
  return actionsIn(state).map((action) => {
    const { label, effect } = ACTIONS[action];
    const subject = plural(state, group);
    return rowButton(`${label} all`, subject, () => askToChangeAll(queue, action, { state, group }, { title: `${label} all ${subject}?`, effect }));
  });
}

/**
 * @param {Queue} queue
 * @param {string} group
 */
export function cancelGroupButton(queue, group) {
  const effect = 'Its ready, delayed and blocked tasks are deleted and cannot be restored. Leased tasks and dead letters stay.';
  return rowButton('Cancel', `group ${group}`, () => askToChangeAll(queue, 'cancel', { group }, { title: withId('Cancel group ', group, '?'), effect }));
}

/**
 * @param {Queue} queue
 * @param {import('./task_requests.js').Task} task A task that has not finished.
 */
export function taskButtons(queue, { state, cursor, due }) {
  const buttons = actionsIn(state).map((action) => {
    const { label, effect } = ACTIONS[action];
    return rowButton(label, `task ${cursor}`, () => confirmChange({
      title: withId(`${label} task `, cursor, '?'),
      content: [html('p', {}, effect)],
      action: `${label} this task`,
      run: () => change(queue, action, cursor),
    }));
  });
  return html('div', { class: 'buttons' }, Boolean(due) && runButton(queue, cursor), ...buttons);
}
