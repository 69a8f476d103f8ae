// Recent refusals and forced closes, and the log level.

import { describe, request } from './api.js';
import { toast } from './dialog.js';
import { html } from './dom.js';
import { clock, date, exact } from './format.js';
import { addressInput, filters, liveList, searchInput, userInputs } from './list.js';
import { poll } from './poll.js';
import { address } from './route.js';
import { Table } from './table.js';
import { badge, code, field, heading, select, userLink } from './widgets.js';

/**
 * @typedef {object} Refusal
 * @property {number} time
 * @property {string} node
 * @property {string} reason
 * @property {string} detail
 * @property {number | null} status
 * @property {number | null} closeCode
 * @property {string | null} channel
 * @property {string | null} user
 * @property {string} address
 * @property {number} times
 */

/** @param {Refusal} refusal */
function reason({ reason, status, closeCode, detail }) {
  const outcome = closeCode === null ? badge(String(status), 'warn') : badge(`closed ${closeCode}`, 'bad');
  return html('div', {}, html('span', { class: 'badges' }, html('strong', {}, reason), outcome), html('small', {}, html('bdi', {}, detail)));
}

/** @param {AbortSignal} signal */
function logLevel(signal) {
  const control = select([['debug', 'debug'], ['info', 'info'], ['warn', 'warn']], { disabled: true });
  const mixed = html('option', { value: '', disabled: true }, 'differs by node');
  /** @param {{ data: { level: string }[] }} response */
  const show = ({ data }) => {
    const isSame = data.every(({ level }) => level === data[0].level);
    if (isSame) mixed.remove();
    else if (!mixed.isConnected) control.append(mixed);
    const level = isSame ? data[0]?.level : '';
    if (control.value !== level) control.value = level;
    control.disabled = false;
  };
  // A restart resets the level. The list of refusals reports a node that does not respond.
  const load = poll(signal, (signal) => request('log-level', { signal }).then(show), () => {});
  control.addEventListener('change', async () => {
    try {
      const response = await request('log-level', { method: 'PUT', body: { level: control.value } });
      toast(response.missing?.length ? `No response from: ${response.missing.join(', ')}.` : 'The log level is changed on all nodes.');
    } catch (error) {
      toast(describe(error));
    }
    load();
  });
  return field('Log level', control);
}

/** @type {import('./route.js').View} */
export function showRefusals(root, params, signal) {
  /** @type {Table<Refusal>} */
  const table = new Table('Refusals', (_row, index) => String(index), [
    { title: 'Time', cell: ({ time }) => html('time', { title: date(time) }, clock(time)) },
    { title: 'Reason', kind: 'prose', cell: reason },
    { title: 'User', cell: ({ user }) => userLink(user) },
    // The channel may not exist or may be Pusher's, and a search handles both.
    { title: 'Channel', cell: ({ channel }) => channel ? html('a', { href: address('channels', { search: channel }) }, code(channel)) : code(null) },
    { title: 'From', cell: ({ address, node }) => html('span', {}, code(address), html('small', { class: 'nowrap' }, `on ${node.slice(0, 8)}`)) },
    { title: 'Count', kind: 'number', cell: ({ times }) => exact(times) },
  ]);
  const wanted = () => Object.fromEntries(['user', 'search', 'channel', 'address', 'reason'].map((name) => [name, params.get(name) ?? '']));
  const list = liveList(table, signal, {
    size: 100,
    load: ({ limit }, signal) => request('refusals', { query: { ...wanted(), limit }, signal }),
    empty: () => Object.values(wanted()).some(Boolean) ? 'No recent refusal matches these filters.' : 'Nothing was refused recently.',
  });
  const form = filters(params, signal, list.restart, {
    ...userInputs(),
    Channel: searchInput('channel', 'Name or id'),
    Address: addressInput(),
    Reason: searchInput('reason', 'Exact reason'),
  });
  root.append(heading('Refusals', 'Requests that were refused and clients that were closed, newest first.', logLevel(signal)), form, html('div', { class: 'panel card' }, list.element));
}
