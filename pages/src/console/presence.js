// The users who are present on a channel, or on the sources of a feed.

import { request } from './api.js';
import { html } from './dom.js';
import { NONE, exact } from './format.js';
import { liveList } from './list.js';
import { Table } from './table.js';
import { card, code, userLink } from './widgets.js';

/** @typedef {{ user: string, info: unknown, connections: number, states?: Record<string, unknown> }} PresentUser */

/** One line for each connection that has a state. @type {import('./table.js').Column<PresentUser>} */
const STATES_COLUMN = {
  title: 'States',
  kind: 'wide',
  cell({ states = {} }) {
    const lines = Object.values(states).map((state) => html('li', {}, code(JSON.stringify(state))));
    return lines.length ? html('ul', { class: 'presence-states' }, ...lines) : NONE;
  },
};

/**
 * @param {AbortSignal} signal
 * @param {string} resource
 * @param {string} [token] The channel's token.
 * @param {boolean} [hasStates] Whether the channel has `presenceState`.
 */
export function presenceCard(signal, resource, token, hasStates) {
  /** @type {Table<PresentUser>} */
  const table = new Table('Presence', ({ user }) => user, [
    { title: 'User', cell: ({ user }) => userLink(user) },
    { title: 'Info', kind: 'wide', cell: ({ info }) => info === null || info === undefined ? NONE : code(JSON.stringify(info)) },
    ...(hasStates ? [STATES_COLUMN] : []),
    { title: 'Connections', kind: 'number', cell: ({ connections }) => exact(connections) },
  ]);
  const list = liveList(table, signal, {
    size: 25,
    load: (page, signal) => request(resource, { query: { ...page, token }, signal }),
    after: ({ user }) => user,
    empty: () => 'Nobody is present.',
  });
  return card('Presence', list.element);
}

/** @typedef {{ channel: string, user: string | null, info?: unknown }} Occupant */

/**
 * @param {AbortSignal} signal
 * @param {string} resource
 * @param {string} [token] The feed's token.
 */
export function occupancyCard(signal, resource, token) {
  /** @type {Table<Occupant>} */
  const table = new Table('Occupied sources', ({ channel, user }) => `${channel} ${user ?? ''}`, [
    { title: 'Source', cell: ({ channel }) => code(channel) },
    { title: 'User', cell: ({ user }) => user === null ? NONE : userLink(user) },
    { title: 'Info', kind: 'wide', cell: ({ info }) => info === null || info === undefined ? NONE : code(JSON.stringify(info)) },
  ]);
  /** The position after the page that was loaded last. @type {string | undefined} */
  let next;
  const list = liveList(table, signal, {
    size: 25,
    async load({ limit, after }, signal) {
      // The position is opaque, so the page cannot have the extra row that the list asks for.
      /** @type {{ data: Occupant[], next?: string | null }} */
      const page = await request(resource, { query: { limit: limit - 1, after, token }, signal });
      next = page.next ?? undefined;
      return { data: page.data, isCut: next !== undefined };
    },
    after: () => next,
    empty: () => 'No source has a subscriber.',
  });
  return card('Occupied sources', list.element);
}
