// The work queues with their task counts, and the schedules. Each count leads to those tasks.

import { request } from './api.js';
import { html } from './dom.js';
import { NONE, exact } from './format.js';
import { filters, liveList, searchInput } from './list.js';
import { oldestReady, pausedGroupsBadge, stoppedBadge, workers } from './queue_state.js';
import { address } from './route.js';
import { scheduleCard } from './schedules.js';
import { requiresToken } from './session.js';
import { Table } from './table.js';
import { badge, channelLink, heading } from './widgets.js';

/** @import { Channel } from './channels.js' */

/** Finding the queues reads the whole catalogue, so it is repeated less often than other requests. */
const REFRESH_MS = 5000;
const PAGE_SIZE = 25;

/**
 * @param {string} title
 * @param {'ready' | 'delayed' | 'blocked' | 'leased' | 'dead'} state
 * @returns {import('./table.js').Column<Channel>}
 */
function countColumn(title, state) {
  /** @param {Channel} queue */
  function cell(queue) {
    const [count, id] = [queue[state], queue.name ?? queue.id];
    if (typeof count !== 'number') return NONE;
    if (count === 0) return '0';
    const link = { href: address('channel', { id, state }), 'aria-label': `${exact(count)} ${title.toLowerCase()} in ${id}` };
    return html('a', link, state === 'dead' ? badge(exact(count), 'bad') : exact(count));
  }
  return { title, kind: 'number', cell };
}

/** @type {import('./route.js').View} */
export function showQueues(root, params, signal) {
  const search = () => params.get('search') ?? '';
  /** @type {Table<Channel>} */
  const table = new Table('Queues', ({ id }) => id, [
    { title: 'Queue', kind: 'wide', cell: (queue) => html('span', { class: 'badges' }, channelLink(queue.name ?? queue.id), stoppedBadge(queue), pausedGroupsBadge(queue)) },
    { title: 'Workers', cell: workers },
    countColumn('Ready', 'ready'),
    countColumn('Delayed', 'delayed'),
    countColumn('Blocked', 'blocked'),
    countColumn('Leased', 'leased'),
    countColumn('Dead letters', 'dead'),
    { title: 'Oldest ready task', kind: 'number', cell: oldestReady },
  ]);
  const list = liveList(table, signal, {
    size: PAGE_SIZE,
    interval: REFRESH_MS,
    load: (page, signal) => request('channels', { query: { ...page, queues: 'true', sort: 'name', search: search() }, signal }),
    after: ({ id, name }) => name ?? id,
    empty: () => search() ? 'No queue matches this search.' : html('span', {}, 'There are no work queues yet. ', html('a', { href: 'readme#queues' }, 'Read how to create one'), '.'),
  });
  const form = filters(params, signal, list.restart, { Search: searchInput('search', 'Part of a name or id') });
  const description = 'Select a count to see those tasks. Open a queue to find a task by its id, or to see finished ones.';
  root.append(heading('Queues', description), form, html('div', { class: 'panel card' }, list.element));
  if (requiresToken()) root.append(scheduleCard(params, signal));
}
