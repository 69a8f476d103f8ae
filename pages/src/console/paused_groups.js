// All paused groups of a work queue, with a search. An operator can resume and cancel them.

import { html, update } from './dom.js';
import { counted, exact } from './format.js';
import { filters, liveList, searchInput } from './list.js';
import { groupButton, groupTable } from './queue_groups.js';
import { GROUPS_MAX, readGroups } from './task_requests.js';
import { card } from './widgets.js';

/** @import { Group } from './task_requests.js' */

const PAGE_SIZE = 10;
/** For each request that a refresh takes. */
const REFRESH_MS = 2000;

/**
 * The card is hidden while no group is paused.
 * @param {AbortSignal} signal
 * @param {import('./task_actions.js').Queue} queue
 * @param {URLSearchParams} params The view's parameters, of which `paused` is a part of a name to search for.
 * @param {(group: string) => void} select Shows the tasks of a group.
 */
export function pausedGroupCard(signal, queue, params, select) {
  let [count, requests] = [0, 1];
  const hint = html('p', { class: 'hint' });

  /**
   * The server lists them in no useful order, so this reads them all.
   * @param {AbortSignal} signal
   */
  async function readAll(signal) {
    /** @type {Group[]} */
    const all = [];
    for (let pages = 1, after; ; pages++) {
      /** @type {Awaited<ReturnType<typeof readGroups>>} */
      const { groups, next } = await readGroups(queue, { paused: 'true', limit: GROUPS_MAX, after }, signal);
      all.push(...groups);
      after = next ?? undefined;
      if (after !== undefined) continue;
      requests = pages;
      const isCut = next === undefined && groups.length === GROUPS_MAX && count > GROUPS_MAX;
      update(hint, `Workers get no tasks of ${counted(isCut ? count : all.length, 'group')}.`, isCut && ` Only ${exact(GROUPS_MAX)} are listed until all nodes are upgraded.`);
      return all;
    }
  }

  const text = () => (params.get('paused') ?? '').toLowerCase();
  const list = liveList(groupTable('Paused groups', queue, (group) => groupButton(group, select)), signal, {
    size: PAGE_SIZE,
    interval: () => REFRESH_MS * requests,
    after: ({ group }) => group,
    empty: () => text() ? 'No paused group matches this search.' : 'No group is paused.',
    async load({ after = '' }, signal) {
      const groups = count > 0 ? await readAll(signal) : [];
      return { data: groups.filter(({ group }) => group > after && group.toLowerCase().includes(text())).sort((a, b) => a.group < b.group ? -1 : 1) };
    },
  });
  const form = filters(params, signal, list.restart, { 'Find a paused group': searchInput('paused', 'Part of a name') });
  const element = card('Paused groups', hint, html('div', { class: 'task-filters' }, form), list.element);
  element.hidden = true;
  return {
    element,
    refresh: list.refresh,
    /** @param {number} paused The number of paused groups, or 0 to hide the card. */
    show(paused) {
      const wasHidden = count === 0;
      count = paused;
      element.hidden = paused === 0;
      if (wasHidden && paused > 0) list.refresh();
    },
  };
}
