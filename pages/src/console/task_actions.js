// The buttons that run, cancel, retry and discard tasks.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { counted, exact } from './format.js';
import { changeTasks, selectTasks } from './task_selection.js';
import { code, definitions, rowButton, withId } from './widgets.js';

/** @import { State } from './task_requests.js' */
/** @typedef {keyof typeof ACTIONS} Action */
/** @typedef {Awaited<ReturnType<typeof selectTasks>>} Selection */
/**
 * @typedef {object} Queue
 * @property {string} id
 * @property {string} label Its name, or its id if it has none.
 * @property {string | undefined} token The channel's token.
 * @property {() => void} onChange
 */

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
 * Says why a bulk action has affected fewer tasks than were counted.
 * @param {Selection} selection
 * @param {{ state?: State, group?: string }} filters
 */
function whyFewer({ isRemembered }, { state, group }) {
  if (isRemembered && state === 'delayed') return 'The others were no longer delayed, or were about to start.';
  if (isRemembered) return state === 'dead' ? 'The others have changed since the count.' : `The others were no longer ${state}.`;
  const ofUser = group ? ', or belong to the user of this name and have no group' : '';
  if (!state) return `The others have started or ended since the count${ofUser}.`;
  return `The others have moved since the count${ofUser}.${state === 'dead' ? '' : ' Pause the queue, and repeat this.'}`;
}

/**
 * Asks before a change of many tasks. It applies only to the tasks that the dialog has counted. Where the server cannot ensure that, the
 * operator must agree.
 * @param {Queue} queue
 * @param {Action} action
 * @param {{ state?: State, group?: string }} filters Without a state, it is all waiting tasks of the group.
 * @param {{ title: Node | string, effect: string }} texts
 */
function askToChangeAll(queue, action, filters, { title, effect }) {
  const { group } = filters;
  const [count, scope, consent] = [html('span', {}, 'counting…'), html('span'), html('div')];
  /** @type {Selection} */
  let selection;
  confirmChange({
    title,
    content: [html('dl', { class: 'facts' }, ...definitions({ Queue: code(queue.label), Group: group ? code(group) : 'all groups', Tasks: count })), html('p', {}, effect, scope), consent],
    async prepare() {
      selection = await selectTasks(queue, action, filters);
      const { total, leased, isLimited, isRemembered } = selection;
      update(count, Number.isNaN(total) ? 'unknown' : exact(total), leased > 0 && `, and ${exact(leased)} leased`);
      update(scope, leased > 0 && ' A leased task stays, unless it waits again when you confirm.',
        group && !isRemembered && ' Tasks that the user of this name has added without a group are counted here, but stay.');
      update(consent, ...isLimited ? [html('p', { class: 'hint' }, 'Tasks that arrive after this count are not affected.')] : [
        html('p', { class: 'notice warn' }, 'The server cannot limit this change to counted tasks yet, because it is still counting those of an older release.'),
        html('label', { class: 'check' }, html('input', { type: 'checkbox', required: true }), 'Include tasks that are not counted here'),
      ]);
    },
    action: `${ACTIONS[action].label} these tasks`,
    async run() {
      const [{ result }, { total }] = [ACTIONS[action], selection];
      const changed = await selection.change().finally(queue.onChange);
      return changed < total ? `${result} ${exact(changed)} of ${counted(total, 'task')}. ${whyFewer(selection, filters)}` : `${result} ${counted(changed, 'task')}.`;
    },
  });
}

/** @type {(state: string) => Action[]} */
const actionsIn = (state) => state === 'dead' ? ['retry', 'discard'] : ['cancel'];

/**
 * The buttons that change all tasks in a state.
 * @param {Queue} queue
 * @param {State} state
 * @param {() => string | undefined} selectedGroup The click itself can apply a group that was just typed.
 */
export function stateButtons(queue, state, selectedGroup) {
  return actionsIn(state).map((action) => {
    const { label, effect } = ACTIONS[action];
    return rowButton(`${label} all`, plural(state, selectedGroup()), () => {
      const group = selectedGroup();
      askToChangeAll(queue, action, { state, group }, { title: `${label} all ${plural(state, group)}?`, effect });
    });
  });
}

/**
 * @param {Queue} queue
 * @param {string} group
 */
export function cancelGroupButton(queue, group) {
  const effect = 'Its ready, delayed and blocked tasks are deleted and cannot be restored. Dead letters stay.';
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
      async run() {
        const changed = await changeTasks(queue, action, cursor);
        queue.onChange();
        return `${ACTIONS[action].result} ${counted(changed, 'task')}.`;
      },
    }));
  });
  return html('div', { class: 'buttons' }, Boolean(due) && runButton(queue, cursor), ...buttons);
}
