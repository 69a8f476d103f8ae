// The schedules, from the configuration and from the API, with their next runs and their last tasks.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html } from './dom.js';
import { NONE } from './format.js';
import { filters, liveList, searchInput } from './list.js';
import { nameSearch } from './name_search.js';
import { Table } from './table.js';
import { badge, card, channelLink, code, moment, rowButton, withId } from './widgets.js';

/**
 * @typedef {object} Schedule
 * @property {string} name
 * @property {string} queue
 * @property {string} cron
 * @property {string} timezone
 * @property {unknown} [data]
 * @property {number | null} next
 * @property {number | null} last
 * @property {string | null} [lastState]
 * @property {'file' | 'api'} source
 * @property {boolean} [disabled]
 */

const REFRESH_MS = 5000;
const PAGE_SIZE = 25;
/** Longer data is truncated. */
const CHARACTERS_MAX = 100;

/** @param {Schedule} schedule */
function task({ name, data }) {
  const text = JSON.stringify(data) ?? '';
  const shown = text.length > CHARACTERS_MAX ? `${text.slice(0, CHARACTERS_MAX)}…` : text;
  return html('span', {}, code(name), shown && html('small', {}, code(shown)));
}

/**
 * @param {string} name
 * @param {() => void} onDone
 */
function askToDelete(name, onDone) {
  confirmChange({
    title: withId('Delete schedule ', name, '?'),
    content: [html('p', {}, 'It adds no more tasks, and cannot be restored. The tasks that it has added stay in their queue.')],
    action: 'Delete',
    async run() {
      await request(path('schedules', name), { method: 'DELETE' });
      onDone();
      return withId('Deleted schedule ', name, '.');
    },
  });
}

/**
 * Returns the next page that has a schedule, or the last page.
 * @param {string | undefined} after
 * @param {AbortSignal} signal
 * @returns {Promise<{ data: Schedule[], next?: string | null }>}
 */
async function findPage(after, signal) {
  /** @type {Awaited<ReturnType<typeof findPage>>} */
  const page = await request('schedules', { query: { limit: PAGE_SIZE, after }, signal });
  return page.data.length === 0 && page.next ? findPage(page.next, signal) : page;
}

/**
 * @param {URLSearchParams} params The view's parameters, of which `schedule` is a part of a name or queue to search for.
 * @param {AbortSignal} signal
 */
export function scheduleCard(params, signal) {
  /** @type {Table<Schedule>} */
  const table = new Table('Schedules', ({ name }) => name, [
    { title: 'Schedule', kind: 'wide', cell: task },
    { title: 'Source', cell: ({ source }) => source === 'api' ? 'API' : 'file' },
    { title: 'Queue', cell: ({ queue }) => channelLink(queue) },
    { title: 'Cron', cell: ({ cron, timezone }) => html('span', {}, code(cron), html('small', {}, timezone)) },
    { title: 'Next run', cell: ({ next, disabled }) => disabled ? html('span', {}, badge('disabled', 'warn'), html('small', {}, 'until it is set again')) : moment(next) },
    { title: 'Last task due', cell: ({ last }) => moment(last) },
    { title: 'Last task', cell: ({ lastState }) => lastState ?? NONE },
    { title: 'Actions', kind: 'actions', cell: ({ name, source }) => source === 'api' && rowButton('Delete', `schedule ${name}`, () => askToDelete(name, list.refresh)) },
  ]);
  /** @type {string | undefined} */
  let next;
  const text = () => params.get('schedule') ?? '';
  const search = nameSearch('schedules', (/** @type {Schedule} */ { name }) => name, ({ name, queue }) => [name, queue]);
  const form = filters(params, signal, () => list.restart(), { 'Find a schedule': searchInput('schedule', 'Part of a name or queue') });
  const list = liveList(table, signal, {
    size: PAGE_SIZE,
    interval: () => REFRESH_MS * (text() ? search.pages() : 1),
    after: () => text() ? undefined : next,
    async load({ limit, after }, signal) {
      if (text()) return search.find(text(), limit, signal);
      const page = await findPage(after, signal);
      next = page.next ?? undefined;
      return { data: page.data, isCut: next !== undefined };
    },
    empty: () => text() ? 'No schedule matches this search.' : html('span', {}, 'There are no schedules. ', html('a', { href: 'readme#schedules' }, 'Read how to add one'), '.'),
  });
  const hint = "Each due time adds a task. A finished task was acknowledged or cancelled. Times are in your browser's time zone.";
  return card('Schedules', html('p', { class: 'hint' }, hint), html('div', { class: 'task-filters' }, form), list.element);
}
