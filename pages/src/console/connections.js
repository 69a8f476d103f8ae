// The connections of the cluster, by user.

import { path, request } from './api.js';
import { askToBan } from './bans.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { NONE, bytes, duration, exact } from './format.js';
import { addressInput, filters, liveList, searchInput, userInputs } from './list.js';
import { address } from './route.js';
import { Table } from './table.js';
import { badge, channelLink, code, heading, rowButton, select, userLink, userName } from './widgets.js';

/**
 * @typedef {object} Connection
 * @property {string} client
 * @property {string} node
 * @property {string} transport
 * @property {string} address
 * @property {string | null} user
 * @property {number} connected
 * @property {number | null} expires
 * @property {string[]} channels
 * @property {number} subscriptions
 * @property {number} unsent
 * @property {number} skipped
 */

/** Further channels of a connection are behind a disclosure. */
const CHANNELS_SHOWN = 2;
/** From this many unsent bytes on, a backlog is highlighted. */
const LARGE_BACKLOG = 64 * 1024;
/** Each request makes every node scan its connections. */
const REFRESH_MS = 3000;

/** @param {Connection} connection */
const isPusher = ({ transport }) => transport.startsWith('pusher');

/** @param {Connection} connection */
function channelsOf(connection) {
  const { channels, subscriptions } = connection;
  const links = channels.map((name) => isPusher(connection) ? html('a', { href: address('channels', { search: name }) }, code(name)) : channelLink(name));
  const rest = links.splice(CHANNELS_SHOWN);
  const more = rest.length > 0 && html('details', {}, html('summary', {}, `${exact(subscriptions - CHANNELS_SHOWN)} more`), html('div', { class: 'names' }, ...rest));
  return links.length ? html('div', { class: 'names' }, ...links, more) : NONE;
}

/** @param {Connection} connection */
function backlog({ unsent, skipped }) {
  return html('span', {}, unsent >= LARGE_BACKLOG ? badge(bytes(unsent), 'warn') : bytes(unsent), skipped > 0 && html('small', {}, `${exact(skipped)} skipped`));
}

/** @param {Connection} connection */
function age({ connected, expires }) {
  const now = Date.now();
  return html('span', {}, duration(now - connected * 1000), expires !== null && html('small', {}, `token expires in ${duration(expires * 1000 - now)}`));
}

/**
 * Puts the connections of each user together, and those without a user last.
 * @param {Connection[]} connections
 */
function byUser(connections) {
  return [...connections].sort((a, b) => Number(a.user === null) - Number(b.user === null) || (a.user ?? '').localeCompare(b.user ?? ''));
}

/**
 * @param {Connection} connection
 * @param {() => void} onDone
 */
function askToDisconnect({ client, user, address }, onDone) {
  const stayAway = html('input', { type: 'checkbox' });
  confirmChange({
    title: 'Disconnect this client?',
    content: [
      html('p', {}, 'The connection ', ...user === null ? [] : ['of ', userName(user), ' '], 'from ', code(address), ' is closed. Its token stays valid.'),
      html('label', { class: 'check' }, stayAway, 'Ask the client not to reconnect'),
    ],
    action: 'Disconnect',
    async run() {
      await request(path('connections', client), { method: 'DELETE', query: { reconnect: stayAway.checked ? 'false' : undefined } });
      onDone();
      return 'The client is disconnected.';
    },
  });
}

/** @type {import('./route.js').View} */
export function showConnections(root, params, signal) {
  /** @param {Connection} connection */
  function actions(connection) {
    const { user, client } = connection;
    return html('div', { class: 'buttons' },
      rowButton('Disconnect', user ?? client, () => askToDisconnect(connection, list.refresh)),
      user !== null && !isPusher(connection) && rowButton('Ban', user, () => askToBan(user, list.refresh)));
  }
  /** @type {Table<Connection>} */
  const table = new Table('Connections', ({ client }) => client, [
    { title: 'User', cell: ({ user }) => userLink(user) },
    { title: 'From', cell: ({ address, transport, node }) => html('span', {}, code(address), html('small', { class: 'nowrap' }, `${transport} on ${node.slice(0, 8)}`)) },
    { title: 'Channels', kind: 'wide', cell: channelsOf },
    { title: 'Connected', kind: 'number', cell: age },
    { title: 'Backlog', kind: 'number', cell: backlog },
    { title: 'Actions', kind: 'actions', cell: actions },
  ]);
  const wanted = () => Object.fromEntries(['user', 'search', 'channel', 'address', 'node', 'sort'].map((name) => [name, params.get(name) ?? '']));
  const list = liveList(table, signal, {
    size: 100,
    interval: REFRESH_MS,
    load: (page, signal) => request('connections', { query: { ...wanted(), ...page }, signal }),
    after: ({ client }) => wanted().sort ? undefined : client,
    arrange: (rows) => wanted().sort ? rows : byUser(rows),
    empty: () => Object.values({ ...wanted(), sort: '' }).some(Boolean) ? 'No connection matches these filters.' : 'No client is connected.',
  });
  const related = html('div', { class: 'buttons' });
  const showRelated = () => {
    const { user } = wanted();
    update(related, user && html('a', { class: 'button small', href: address('refusals', { user }) }, 'Refusals of this user'));
  };
  const form = filters(params, signal, () => { list.restart(); showRelated(); }, {
    ...userInputs(),
    Channel: searchInput('channel', 'Name or id'),
    Address: addressInput(),
    Node: searchInput('node', 'Node id', '[0-9a-fA-F]{16}'),
    Order: select([['', 'By user'], ['unsent', 'Largest backlog first']], { name: 'sort' }),
  });
  showRelated();
  root.append(heading('Connections', 'The clients of all nodes. A backlog is data that a client has not read yet.', related), form, html('div', { class: 'panel card' }, list.element));
}
