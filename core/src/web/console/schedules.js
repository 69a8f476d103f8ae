// The schedules in the node's configuration, with their next runs and their last tasks.

import { request } from './api.js';
import { html } from './dom.js';
import { NONE } from './format.js';
import { liveList } from './list.js';
import { Table } from './table.js';
import { card, channelLink, code, moment } from './widgets.js';

/** @typedef {{ name: string, queue: string, cron: string, timezone: string, data?: unknown, next: number | null, last: number | null, lastState?: string | null }} Schedule */

const REFRESH_MS = 5000;
/** Longer data is truncated. */
const CHARACTERS_MAX = 100;

/** @param {Schedule} schedule */
function task({ name, data }) {
  const text = JSON.stringify(data) ?? '';
  const shown = text.length > CHARACTERS_MAX ? `${text.slice(0, CHARACTERS_MAX)}…` : text;
  return html('span', {}, code(name), shown && html('small', {}, code(shown)));
}

/** @param {AbortSignal} signal */
export function scheduleCard(signal) {
  /** @type {Table<Schedule>} */
  const table = new Table('Schedules', ({ name }) => name, [
    { title: 'Schedule', kind: 'wide', cell: task },
    { title: 'Queue', cell: ({ queue }) => channelLink(queue) },
    { title: 'Cron', cell: ({ cron, timezone }) => html('span', {}, code(cron), html('small', {}, timezone)) },
    { title: 'Next run', cell: ({ next }) => moment(next) },
    { title: 'Last task due', cell: ({ last }) => moment(last) },
    { title: 'Last task', cell: ({ lastState }) => lastState ?? NONE },
  ]);
  const list = liveList(table, signal, {
    size: Infinity,
    interval: REFRESH_MS,
    load: (_page, signal) => request('schedules', { signal }),
    empty: () => html('span', {}, 'This node has no schedules. ', html('a', { href: 'readme#schedules' }, 'Read how to add one'), '.'),
  });
  return card('Schedules', html('p', { class: 'hint' }, "Each due time adds a task. A finished task was acknowledged or cancelled. Times are in your browser's time zone."), list.element);
}
