// The full and the largest groups of a work queue, or the one that the filter names. An operator can pause, resume and cancel them.

import { describe } from './api.js';
import { html, update } from './dom.js';
import { NONE, bytes, exact } from './format.js';
import { poll } from './poll.js';
import { pauseGroupButton } from './queue_pause.js';
import { pausedBadge } from './queue_state.js';
import { Table } from './table.js';
import { cancelGroupButton } from './task_actions.js';
import { GROUPS_MAX, readGroups } from './task_requests.js';
import { badge, card, code, notice } from './widgets.js';

/** @import { Group, State } from './task_requests.js' */

const SHOWN_AT_FIRST = 5;
/** @type {[State, string][]} */
const COUNTS = [['ready', 'Ready'], ['delayed', 'Delayed'], ['blocked', 'Blocked'], ['leased', 'Leased'], ['dead', 'Dead']];

/** @param {Group} group The server describes any name, even one that no task has. */
export const exists = ({ tasks, paused }) => tasks > 0 || paused;

/** @param {Group} group */
function status(group) {
  return group.full || group.paused ? html('span', { class: 'badges' }, group.full && badge('full', 'bad'), pausedBadge(group)) : NONE;
}

/**
 * @param {string} group
 * @param {(group: string) => void} select
 */
export const groupButton = (group, select) => html('button', { type: 'button', class: 'link', 'aria-label': `Show group ${group}`, click: () => select(group) }, code(group));

/**
 * @param {string} label
 * @param {import('./task_actions.js').Queue} queue
 * @param {(group: string) => import('./dom.js').Child} name
 * @returns {Table<Group>}
 */
export const groupTable = (label, queue, name) => new Table(label, ({ group }) => group, [
  { title: 'Group', kind: 'wide', cell: ({ group }) => name(group) },
  { title: 'Status', cell: status },
  ...COUNTS.map(([state, title]) => ({ title, kind: /** @type {const} */ ('number'), cell: (/** @type {Group} */ group) => exact(group[state]) })),
  { title: 'Size', kind: 'number', cell: (group) => bytes(group.bytes) },
  { title: 'Actions', kind: 'actions', cell: (group) => html('div', { class: 'buttons' }, pauseGroupButton(queue, group), group.tasks > group.dead && cancelGroupButton(queue, group.group)) },
]);

/**
 * @param {AbortSignal} signal
 * @param {import('./task_actions.js').Queue} queue
 * @param {object} filter
 * @param {() => string | undefined} filter.selected The name of the selected group.
 * @param {(group: string) => void} filter.select An empty name selects all groups.
 * @param {(group?: Group) => void} filter.onCounts Receives the selected group, or nothing if its counts are unknown.
 */
export function groupCard(signal, queue, { selected, select, onCounts }) {
  const table = groupTable('Groups', queue, (group) => selected() ? code(group) : groupButton(group, select));
  let limit = SHOWN_AT_FIRST;
  const [hint, warning] = [html('p', { class: 'hint' }), notice('warn')];
  const all = html('button', { type: 'button', class: 'small', click: () => select('') }, 'Show all groups');
  const more = html('button', { type: 'button', class: 'small', click() { limit = limit === GROUPS_MAX ? SHOWN_AT_FIRST : GROUPS_MAX; refresh(); } });
  const element = card('Groups', html('div', { class: 'tools' }, all, more), hint, warning.element, table.element);
  element.hidden = more.hidden = true;

  /** @type {() => void} */
  const refresh = poll(signal, async (signal) => {
    const group = selected();
    all.hidden = !group;
    const { groups, complete } = await readGroups(queue, group ? { group } : { limit: GROUPS_MAX }, signal);
    const found = groups.filter((group) => !complete || exists(group)).sort((a, b) => Number(b.full) - Number(a.full));
    element.hidden = complete && found.length === 0;
    more.hidden = found.length <= SHOWN_AT_FIRST;
    update(more, limit === GROUPS_MAX ? 'Show fewer' : 'Show more');
    update(hint, group ? 'The counts and tasks below are those of this group. Tasks that the user of this name has added without a group are counted, but not listed.'
      : `Full groups come first, and then those with the most tasks${limit === GROUPS_MAX && found.length === limit ? `, up to ${limit}` : ''}. Select one to see its tasks, or find any group with the filter below.`);
    warning.show(complete ? '' : 'The tasks of an older release are still being counted, so these numbers are too low.');
    table.show(found.slice(0, limit), '');
    if (group) onCounts(complete ? groups[0] : undefined);
  }, (error) => {
    table.element.hidden = Boolean(error);
    if (!error) return;
    element.hidden = false;
    update(hint);
    warning.show(`The groups cannot be shown. ${describe(error)}`);
    onCounts();
  });

  return { element, refresh };
}
