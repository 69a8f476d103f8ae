// The overview's list of work queues that need attention.
//
// Each refresh checks the next page of queues, and the first page follows the last. So every queue is checked, and an open overview costs
// the server one bounded response per refresh, however many queues there are.

import { describe, request } from './api.js';
import { html, update } from './dom.js';
import { counted, exact } from './format.js';
import { poll } from './poll.js';
import { isFailing, isStalled, isUnattended, oldestReady, stoppedBadge, workers } from './queue_state.js';
import { address } from './route.js';
import { Table } from './table.js';
import { badge, card, channelLink, notice } from './widgets.js';

/** @import { Channel } from './channels.js' */
/** @typedef {{ worst: Channel[], problems: number, unknown: number }} Page `problems` and `unknown` count queues. */

/** Finding the queues reads the whole catalogue, so it is repeated less often than other requests. */
const REFRESH_MS = 5000;
/** The largest page of `GET /channels`. */
const PAGE_SIZE = 1000;
const ROWS_MAX = 10;

/** @param {Channel} queue A queue that finishes nothing is more urgent than one with dead letters. */
const urgency = (queue) => isUnattended(queue) || isStalled(queue) || isFailing(queue) ? 2 : Number(queue.paused === true);

/** @param {Channel[]} queues */
const mostUrgent = (queues) => [...queues].sort((a, b) => urgency(b) - urgency(a) || (b.dead ?? 0) - (a.dead ?? 0)).slice(0, ROWS_MAX);

/**
 * @param {Channel[]} queues
 * @returns {Page}
 */
function summarize(queues) {
  const found = queues.filter((queue) => urgency(queue) || queue.dead);
  return { worst: mostUrgent(found), problems: found.length, unknown: queues.filter(({ paused }) => typeof paused !== 'boolean').length };
}

/** @param {Channel} queue */
function problems(queue) {
  const href = address('channel', { id: queue.name ?? queue.id, state: 'dead' });
  return html('span', { class: 'badges' }, stoppedBadge(queue), queue.dead ? html('a', { href }, badge(counted(queue.dead, 'dead letter'), 'bad')) : null);
}

/**
 * Says what the table leaves out.
 * @param {Page[]} pages
 * @param {boolean} isComplete Whether the last page was reached at least once.
 */
function omissions(pages, isComplete) {
  const sum = (/** @type {'problems' | 'unknown'} */ name) => pages.reduce((sum, page) => sum + page[name], 0);
  return [
    sum('problems') > ROWS_MAX && `These are the ${ROWS_MAX} most urgent of ${exact(sum('problems'))}.`,
    !isComplete && `${exact(pages.length * PAGE_SIZE)} queues have been checked so far.`,
    sum('unknown') && `The state of ${counted(sum('unknown'), 'queue')} is unknown, because the storage is unavailable or a node runs an older version.`,
  ].filter(Boolean).join(' ');
}

/**
 * The card is hidden while all queues are known to be fine.
 * @param {AbortSignal} signal
 */
export function queueProblems(signal) {
  const title = 'Queues that need attention';
  /** @type {Table<Channel>} */
  const table = new Table(title, ({ id }) => id, [
    { title: 'Queue', kind: 'wide', cell: ({ id, name }) => channelLink(name ?? id) },
    { title: 'Problem', cell: problems },
    { title: 'Workers', cell: workers },
    { title: 'Ready', kind: 'number', cell: ({ ready }) => exact(ready) },
    { title: 'Oldest ready task', kind: 'number', cell: oldestReady },
  ]);
  const [status, hint] = [notice(), html('p', { class: 'hint' })];
  const element = card(title, status.element, hint, table.element);
  element.hidden = true;
  /** @type {Page[]} */
  const pages = [];
  /** @type {{ index: number, after?: string }} */
  let next = { index: 0 };
  let isComplete = false;

  poll(signal, async (signal) => {
    const { index, after } = next;
    /** @type {{ data: Channel[] }} */
    const { data } = await request('channels', { query: { queues: 'true', limit: PAGE_SIZE, after }, signal });
    pages[index] = summarize(data);
    const isLast = data.length < PAGE_SIZE;
    if (isLast) pages.length = index + 1;
    isComplete ||= isLast;
    next = isLast ? { index: 0 } : { index: index + 1, after: data.at(-1)?.id };
    update(hint, omissions(pages, isComplete));
  }, (error) => {
    const rows = mostUrgent(pages.flatMap(({ worst }) => worst));
    table.show(rows, null);
    table.element.hidden = rows.length === 0;
    status.show(error ? `The queues could not be checked. ${describe(error)}` : '');
    element.classList.toggle('outdated', Boolean(error));
    element.hidden = !error && rows.length === 0 && !hint.textContent;
  }, REFRESH_MS);
  return element;
}
