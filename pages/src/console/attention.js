// The overview's lists of what needs attention.
//
// Each refresh checks the next page of channels, and the first page follows the last. So every channel is checked, and an open overview
// costs the server a bounded amount of work per refresh, however many channels there are.

import { describe, request } from './api.js';
import { html, update } from './dom.js';
import { counted, exact } from './format.js';
import { poll } from './poll.js';
import { Table } from './table.js';
import { card, notice } from './widgets.js';

/** @import { Channel } from './channels.js' */

/** Finding the channels reads the whole catalogue, so it is repeated less often than other requests. */
const REFRESH_MS = 5000;
const ROWS_MAX = 10;

/**
 * The card is hidden while everything is known to be fine.
 * @template T
 * @param {AbortSignal} signal
 * @param {object} options
 * @param {string} options.title
 * @param {string} options.noun What the channels are called.
 * @param {Record<string, string | number> & { limit: number }} options.query Selects a page of channels.
 * @param {(channels: Channel[], signal: AbortSignal) => Promise<{ found: T[], unknown: number }>} options.inspect `unknown` counts channels.
 * @param {string} options.whyUnknown
 * @param {(a: T, b: T) => number} options.order The most urgent is first.
 * @param {(row: T) => string} options.key
 * @param {import('./table.js').Column<T>[]} options.columns
 */
export function attentionCard(signal, { title, noun, query, inspect, whyUnknown, order, key, columns }) {
  const table = new Table(title, key, columns);
  const [status, hint] = [notice(), html('p', { class: 'hint' })];
  const element = card(title, status.element, hint, table.element);
  element.hidden = true;
  /** @type {{ worst: T[], problems: number, unknown: number }[]} */
  const pages = [];
  /** @type {{ index: number, after?: string }} */
  let next = { index: 0 };
  /** Whether the last page was reached at least once. */
  let isComplete = false;
  const mostUrgent = (/** @type {T[]} */ rows) => rows.sort(order).slice(0, ROWS_MAX);
  const sum = (/** @type {'problems' | 'unknown'} */ name) => pages.reduce((sum, page) => sum + page[name], 0);

  poll(signal, async (signal) => {
    const { index, after } = next;
    /** @type {{ data: Channel[] }} */
    const { data } = await request('channels', { query: { ...query, after }, signal });
    const { found, unknown } = await inspect(data, signal);
    pages[index] = { worst: mostUrgent(found), problems: found.length, unknown };
    const isLast = data.length < query.limit;
    if (isLast) pages.length = index + 1;
    isComplete ||= isLast;
    next = isLast ? { index: 0 } : { index: index + 1, after: data.at(-1)?.id };
    update(hint, [
      sum('problems') > ROWS_MAX && `These are the ${ROWS_MAX} most urgent of ${exact(sum('problems'))}.`,
      !isComplete && `${counted(pages.length * query.limit, noun)} have been checked so far.`,
      sum('unknown') && `The state of ${counted(sum('unknown'), noun)} is unknown, because ${whyUnknown}.`,
    ].filter(Boolean).join(' '));
  }, (error) => {
    const rows = mostUrgent(pages.flatMap(({ worst }) => worst));
    table.show(rows, null);
    table.element.hidden = rows.length === 0;
    status.show(error ? `The ${noun}s could not be checked. ${describe(error)}` : '');
    element.classList.toggle('outdated', Boolean(error));
    element.hidden = !error && rows.length === 0 && !hint.textContent;
  }, REFRESH_MS);
  return element;
}
