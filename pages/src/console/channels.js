// Searches the channels, and those of each Pusher app.

import { path, request } from './api.js';
import { html } from './dom.js';
import { NONE, duration, exact } from './format.js';
import { filters, liveList, searchInput } from './list.js';
import { poll } from './poll.js';
import { pausedGroupsBadge, stoppedBadge } from './queue_state.js';
import { address } from './route.js';
import { requiresToken } from './session.js';
import { Table } from './table.js';
import { badge, card, channelLink, code, heading } from './widgets.js';

/**
 * @typedef {object} Channel
 * @property {string} id
 * @property {string | null} [name]
 * @property {string} pattern
 * @property {number} clients
 * @property {number} clientLimit
 * @property {number} countdown
 * @property {{ size: number, ttl: number }} [history] Its limits.
 * @property {{ messages: number }} [stored] Missing if the node does not know it.
 * @property {boolean} [presence]
 * @property {boolean} [presenceState]
 * @property {boolean} [durable]
 * @property {boolean} [closed]
 * @property {{ channels: string[], events: string[] }} [feed]
 * @property {{ lease: number, attempts: number, ordered?: boolean, groupLimit?: number, groupSize?: number, concurrency?: number, rate?: string, deadLetters?: string, keep?: number }} [queue]
 * @property {number | null} [ready] Like all that follow, only on a work queue, and null while its store is unavailable.
 * @property {number | null} [delayed]
 * @property {number | null} [leased]
 * @property {number | null} [dead]
 * @property {number | null} [blocked]
 * @property {number | null} [oldestReadyAge]
 * @property {boolean | null} [paused]
 * @property {number | null} [pausedUntil] Only during a pause that ends by itself.
 * @property {number} [pausedGroups] Missing if there are none.
 * @property {string | null} [asOf] Limits a bulk action to the tasks in these counts. Missing until the store has the format of 0.12.
 * @property {number | null} [waitingWorkers]
 * @property {number | null} [stalledFor]
 * @property {number | null} [failingFor]
 * @property {{ added: number, succeeded: number, failed: number, dead: number } | null} [totals]
 */
/** @typedef {{ name: string, clients: number, users: number | null }} PusherChannel */

/** A search reads the whole catalogue, so it is repeated less often than other requests. */
const REFRESH_MS = 5000;
const PAGE_SIZE = 25;

/** @param {Channel} channel */
export const clientCount = ({ clients, clientLimit }) => exact(clients) + (clientLimit < 0 ? '' : ` of ${exact(clientLimit)}`);

/** @param {Channel} channel */
export const expiry = ({ countdown }) => countdown < 0 ? 'never' : duration(countdown);

/** @param {Channel} channel */
function features(channel) {
  const { feed, history, presence, durable, closed, ready, dead } = channel;
  const badges = [feed && badge('feed'), history && badge('history'), durable && badge('durable'), closed && badge('closed'), presence && badge('presence'),
    stoppedBadge(channel), pausedGroupsBadge(channel), Boolean(ready) && badge(`${exact(ready)} ready`), Boolean(dead) && badge(`${exact(dead)} dead`, 'bad')];
  return badges.some(Boolean) ? html('span', { class: 'badges' }, ...badges) : NONE;
}

/**
 * @param {() => string} search
 * @param {() => string} namespace
 * @param {AbortSignal} signal
 */
function channelList(search, namespace, signal) {
  /** @type {Table<Channel>} */
  const table = new Table('Channels', ({ id }) => id, [
    { title: 'Channel', kind: 'wide', cell: ({ id, name }) => channelLink(name ?? id) },
    { title: 'Pattern', cell: ({ pattern }) => pattern },
    { title: 'Features', cell: features },
    { title: 'Clients', kind: 'number', cell: clientCount },
    { title: 'Expires in', kind: 'number', cell: expiry },
  ]);
  return liveList(table, signal, {
    size: PAGE_SIZE,
    interval: REFRESH_MS,
    async load({ limit, after }, signal) {
      const only = namespace();
      // A namespace's channels are adjacent in the order of names. `after` must be a valid name, and 9 is the character before the colon.
      /** @type {{ data: Channel[] }} */
      const { data } = await request('channels', { query: { limit, after: after ?? (only && `${only}9~:~`), sort: 'name', search: search() }, signal });
      return { data: data.filter(({ name }) => !only || name?.startsWith(`${only}:`)) };
    },
    after: ({ id, name }) => name ?? id,
    empty: () => search() ? 'No channel matches this search.' : html('span', {}, 'There are no channels yet. Create one in the ', html('a', { href: 'client' }, 'test client'), '.'),
  });
}

/**
 * @param {string} app
 * @param {() => string} search
 * @param {AbortSignal} signal
 */
function pusherList(app, search, signal) {
  /** @type {Table<PusherChannel>} */
  const table = new Table(`Channels of Pusher app ${app}`, ({ name }) => name, [
    { title: 'Channel', kind: 'wide', cell: ({ name }) => html('a', { href: address('pusher-channel', { app, name }) }, code(name)) },
    { title: 'Clients', kind: 'number', cell: ({ clients }) => exact(clients) },
    { title: 'Users', kind: 'number', cell: ({ users }) => exact(users) },
  ]);
  return liveList(table, signal, {
    size: PAGE_SIZE,
    interval: REFRESH_MS,
    load: (page, signal) => request(path('pusher', 'apps', app, 'channels'), { query: { ...page, search: search() }, signal }),
    after: ({ name }) => name,
    empty: () => search() ? 'No channel matches this search.' : 'No channel has subscribers.',
  });
}

/** @type {import('./route.js').View} */
export function showChannels(root, params, signal) {
  const namespace = () => params.get('namespace') ?? '';
  const search = () => params.get('search') || (namespace() && `${namespace()}:`);
  const lists = [channelList(search, namespace, signal)];
  const form = filters(params, signal, () => lists.forEach((list) => list.restart()), {
    Search: searchInput('search', 'Part of a name or id'),
    Namespace: searchInput('namespace', 'Exact name', '[\\w\\-.@\\|=+~!]+'),
  });
  const watch = requiresToken() && html('a', { class: 'button small', href: address('wildcard') }, 'Watch a pattern');
  root.append(heading('Channels', 'Open a channel to see its messages, users and webhooks.', watch), form, html('div', { class: 'panel card' }, lists[0].element));
  if (!requiresToken()) return;

  // The apps change only with a restart, so this is repeated only until it succeeds.
  const loaded = new AbortController();
  poll(AbortSignal.any([signal, loaded.signal]), async (attempt) => {
    /** @type {{ data: { id: string }[] }} */
    const { data: apps } = await request('pusher/apps', { signal: attempt });
    for (const { id } of apps) {
      const list = pusherList(id, search, signal);
      lists.push(list);
      root.append(card(`Pusher app ${id}`, list.element));
    }
  }, (error) => {
    if (!error) loaded.abort();
  });
}
