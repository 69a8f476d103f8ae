// The largest and the paused groups of a work queue, or the one that the filter names. An operator can pause, resume and cancel them.

import { describe } from './api.js';
import { html, update } from './dom.js';
import { NONE, bytes, exact } from './format.js';
import { poll } from './poll.js';
import { pauseGroupButton } from './queue_pause.js';
import { pausedBadge } from './queue_state.js';
import { Table } from './table.js';
import { cancelGroupButton } from './task_actions.js';
import { readGroups } from './task_requests.js';
import { badge, card, code, notice } from './widgets.js';

/** @import { Group, State } from './task_requests.js' */

const SHOWN_AT_FIRST = 5;
/** The largest page of `GET /groups`. */
const SHOWN_MAX = 100;
/** @type {[State, string][]} */
const COUNTS = [['ready', 'Ready'], ['delayed', 'Delayed'], ['blocked', 'Blocked'], ['leased', 'Leased'], ['dead', 'Dead']];

/** @param {Group} group */
function status(group) {
  return group.full || group.paused ? html('span', { class: 'badges' }, group.full && badge('full', 'bad'), pausedBadge(group)) : NONE;
}

/**
 * @param {AbortSignal} signal
 * @param {import('./task_actions.js').Queue} queue
 * @param {object} filter
 * @param {() => string | undefined} filter.selected The name of the selected group.
 * @param {(group: string) => void} filter.select An empty name selects all groups.
 * @param {(group?: Group) => void} filter.onCounts Receives the selected group, or nothing if its counts are unknown.
 */
export function groupCard(signal, queue, { selected, select, onCounts }) {
  /** @param {string} group */
  const selectButton = (group) => html('button', { type: 'button', class: 'link', 'aria-label': `Show group ${group}`, click: () => select(group) }, code(group));
  /** @type {Table<Group>} */
  const table = new Table('Groups', ({ group }) => group, [
    { title: 'Group', kind: 'wide', cell: ({ group }) => selected() ? code(group) : selectButton(group) },
    { title: 'Status', cell: status },
    ...COUNTS.map(([state, title]) => ({ title, kind: /** @type {const} */ ('number'), cell: (/** @type {Group} */ group) => exact(group[state]) })),
    { title: 'Size', kind: 'number', cell: (group) => bytes(group.bytes) },
    { title: 'Actions', kind: 'actions', cell: (group) => html('div', { class: 'buttons' }, pauseGroupButton(queue, group), group.tasks > group.dead && cancelGroupButton(queue, group.group)) },
  ]);
  let limit = SHOWN_AT_FIRST;
  const [hint, warning] = [html('p', { class: 'hint' }), notice('warn')];
  const all = html('button', { type: 'button', class: 'small', click: () => select('') }, 'Show all groups');
  const more = html('button', { type: 'button', class: 'small', click() { limit = limit === SHOWN_MAX ? SHOWN_AT_FIRST : SHOWN_MAX; refresh(); } });
  const element = card('Groups', html('div', { class: 'tools' }, all, more), hint, warning.element, table.element);
  element.hidden = more.hidden = true;

  /** @type {() => void} */
  const refresh = poll(signal, async (signal) => {
    const group = selected();
    all.hidden = !group;
    const { groups, complete } = await readGroups(queue, group ? { group } : { limit: Math.min(limit + 1, SHOWN_MAX) }, signal);
    const paused = group ? [] : (await readGroups(queue, { paused: 'true', limit: Math.min(limit + 1, SHOWN_MAX) }, signal)).groups;
    const largest = groups.slice(0, limit);
    const shown = [...largest, ...paused.slice(0, limit).filter((other) => largest.every(({ group }) => group !== other.group))];
    element.hidden = complete && shown.length === 0;
    more.hidden = Math.max(groups.length, paused.length) <= SHOWN_AT_FIRST;
    update(more, limit === SHOWN_MAX ? 'Show fewer' : 'Show more');
    update(hint, group ? 'The counts and tasks below are those of this group. Tasks that the user of this name has added without a group are counted, but not listed.' : 'Those with the most tasks come first. Select one to see its tasks, or find any group with the filter below.');
    warning.show(complete ? '' : 'The tasks of an older release are still being counted, so these numbers are too low.');
    table.show(shown, '');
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
