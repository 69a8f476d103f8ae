// Webhooks and the state of their deliveries.

import { hasStatus, path, request } from './api.js';
import { attentionCard } from './attention.js';
import { html } from './dom.js';
import { NONE, clock, counted, exact } from './format.js';
import { liveList } from './list.js';
import { canRead, channelTokens } from './session.js';
import { Table } from './table.js';
import { badge, card, channelLink, code, heading } from './widgets.js';

/** @import { Channel } from './channels.js' */
/**
 * @typedef {object} Webhook
 * @property {string} id
 * @property {string} url
 * @property {'active' | 'failing' | 'disabled'} state
 * @property {number | null} lag
 * @property {string | null} lastError
 * @property {number | null} nextAttempt
 */
/** @typedef {{ channel: Channel, hook?: Webhook }} Row A channel that cannot be read has one row without a webhook. */

/** Each channel costs one request per refresh. */
const CHANNELS_PER_PAGE = 20;
const REFRESH_MS = 5000;
/** @type {Record<Webhook['state'], 'good' | 'warn' | 'bad'>} */
const TONES = { active: 'good', failing: 'warn', disabled: 'bad' };

/** @param {Row} row */
function lastError({ hook }) {
  if (!hook?.lastError) return NONE;
  return html('span', {}, html('bdi', {}, hook.lastError), hook.nextAttempt !== null && html('small', {}, `Next attempt at ${clock(hook.nextAttempt)}`));
}

/** @param {Row} row In a queue, `lag` counts only the ready tasks, but those of a failing endpoint are mostly delayed. */
function backlog({ channel, hook }) {
  if (!hook) return null;
  if (!channel.queue) return hook.lag;
  const { ready, delayed, blocked, leased, dead } = channel;
  return [ready, delayed, blocked, leased, dead].reduce((sum, count) => typeof sum === 'number' && typeof count === 'number' ? sum + count : null, 0);
}

/** @param {Row} row */
function undelivered(row) {
  const { hook, channel: { dead } } = row;
  return html('span', {}, exact(backlog(row)), hook && dead ? html('small', {}, `with ${counted(dead, 'dead letter')}`) : null);
}

/** @type {import('./table.js').Column<Row>[]} */
const COLUMNS = [
  { title: 'Endpoint', kind: 'wide', cell: ({ hook }) => hook ? code(hook.url) : html('span', { class: 'hint' }, 'Open the channel and paste its token.') },
  { title: 'State', cell: ({ hook }) => hook ? badge(hook.state, TONES[hook.state]) : NONE },
  { title: 'Undelivered', kind: 'number', cell: undelivered },
  { title: 'Last error', kind: 'wide', cell: lastError },
];

/** @type {import('./table.js').Column<Row>[]} */
const WITH_CHANNEL = [{ title: 'Channel', cell: ({ channel }) => channelLink(channel.name ?? channel.id) }, ...COLUMNS];

/** @param {Row} row */
const key = ({ channel, hook }) => `${channel.id} ${hook?.id}`;

/**
 * @param {Channel} channel
 * @param {AbortSignal} signal
 * @returns {Promise<Row[]>}
 */
async function rowsOf(channel, signal) {
  /** @type {{ data: Webhook[] }} */
  const { data } = await request(path('channels', channel.id, 'hooks'), { query: { token: channelTokens.get(channel.name ?? channel.id) }, signal });
  return data.map((hook) => ({ channel, hook }));
}

/**
 * @param {Channel[]} channels
 * @param {AbortSignal} signal
 * @returns {Promise<Row[][]>}
 */
const rowsOfEach = (channels, signal) => Promise.all(channels.map(async (channel) => {
  // The channel may have been deleted since it was listed, and a pasted token may be a scoped one.
  const rows = canRead(channel) ? await rowsOf(channel, signal).catch((error) => hasStatus(error, 401, 403, 404) ? [] : Promise.reject(error)) : [];
  return rows.length ? rows : [{ channel }];
}));

/** @param {AbortSignal} signal */
export const webhookProblems = (signal) => attentionCard(signal, {
  title: 'Webhooks that need attention',
  noun: 'channel',
  query: { hooks: 'true', limit: CHANNELS_PER_PAGE },
  async inspect(channels, signal) {
    const rows = (await rowsOfEach(channels, signal)).flat();
    const found = rows.filter(({ hook }) => hook && hook.state !== 'active');
    // The webhooks of a channel without a name can never be read here, which alone needs no attention.
    return { found, unknown: found.length && rows.filter(({ hook }) => !hook).length };
  },
  whyUnknown: "reading such a channel's webhooks needs its own token",
  order: (a, b) => (backlog(b) ?? 0) - (backlog(a) ?? 0),
  key,
  columns: WITH_CHANNEL,
});

/**
 * @param {AbortSignal} signal
 * @param {Channel} channel
 */
export function channelWebhooks(signal, channel) {
  const list = liveList(new Table('Webhooks', key, COLUMNS), signal, {
    size: Infinity,
    interval: REFRESH_MS,
    empty: () => 'This channel has no webhooks.',
    async load(_page, signal) {
      // The routes of webhooks exist only with WRS_HOOKS, and a request for a missing route would appear among the refusals.
      /** @type {{ data: Channel[] }} */
      const { data } = await request('channels', { query: { search: channel.id, hooks: 'true' }, signal });
      const current = data.find(({ id }) => id === channel.id);
      return { data: current ? await rowsOf(current, signal) : [] };
    },
  });
  return card('Webhooks', list.element);
}

/** @type {import('./route.js').View} */
export function showWebhooks(root, _params, signal) {
  const table = new Table('Webhooks', key, WITH_CHANNEL);
  // A page holds channels, and the table one row for each of their webhooks.
  /** @type {Pick<Table<Row[]>, 'element' | 'show' | 'fail'>} */
  const pages = { element: table.element, fail: () => table.fail(), show: (page, empty) => table.show(page.flat(), empty) };
  const list = liveList(pages, signal, {
    size: CHANNELS_PER_PAGE,
    interval: REFRESH_MS,
    after: (rows) => rows[0].channel.id,
    empty: () => html('span', {}, 'No channel has a webhook. ', html('a', { href: 'readme#webhooks' }, 'Read how to create one'), '.'),
    async load(page, signal) {
      /** @type {{ data: Channel[] }} */
      const { data: channels } = await request('channels', { query: { ...page, hooks: 'true' }, signal });
      return { data: await rowsOfEach(channels, signal) };
    },
  });
  root.append(heading('Webhooks', 'The endpoints that receive the messages of a channel.'), html('div', { class: 'panel card' }, list.element));
}
