// Lists the namespaces, with their channel counts and access rules.

import { request } from './api.js';
import { html } from './dom.js';
import { NONE, exact } from './format.js';
import { liveList } from './list.js';
import { address } from './route.js';
import { Table } from './table.js';
import { badge, code, heading } from './widgets.js';

/** @typedef {{ channels: string[], may: string[], if?: Record<string, string | number | boolean>, anonymous: boolean }} Rule */
/**
 * @typedef {object} Namespace
 * @property {string} name
 * @property {string | null} pattern
 * @property {boolean} history
 * @property {boolean} durable
 * @property {boolean} closable
 * @property {boolean} presence
 * @property {string | null} bridge
 * @property {number} channels
 * @property {{ channels: number, recreate: number, settings: string[] }} [differing]
 * @property {number} maxChannels
 * @property {Rule[]} allow
 * @property {{ url: string } | null} authorize
 */

/** @param {Namespace} namespace */
function features({ history, durable, closable, presence, bridge }) {
  const names = [history && 'history', durable && 'durable', closable && 'closable', presence && 'presence', bridge && `bridge: ${bridge}`];
  return names.some(Boolean) ? html('span', { class: 'badges' }, ...names.map((name) => name && badge(name))) : NONE;
}

/** @param {Namespace} namespace */
function channelCount({ channels, maxChannels }) {
  const text = `${exact(channels)} of ${exact(maxChannels)}`;
  return channels < maxChannels ? text : badge(text, 'warn');
}

/** @param {Namespace} namespace */
function differences({ name, differing }) {
  if (!differing?.channels) return NONE;
  const { channels, recreate, settings } = differing;
  const command = `wrs update --namespace ${name}`;
  return html('span', {},
    badge(`${exact(channels)} ${channels === 1 ? 'channel' : 'channels'}`, 'warn'), ` in ${settings.join(', ')}. Run `, code(command), '.',
    ...recreate ? [` For ${exact(recreate)} of them, add `, code('--recreate'), ', which deletes their data.'] : []);
}

/** @param {Rule} rule */
function describeRule({ channels, may, anonymous, if: claims = {} }) {
  const conditions = Object.entries(claims).map(([claim, value]) => `${claim} = ${JSON.stringify(value)}`);
  return html('li', {},
    anonymous ? badge('Anyone', 'warn') : 'Users',
    ...conditions.length ? [' with ', code(conditions.join(', '))] : [],
    ` may ${may.join(' and ')} on `, code(channels.join(', ')));
}

/** @param {Namespace} namespace */
function rules({ allow, authorize }) {
  const items = allow.map(describeRule);
  if (authorize) items.push(html('li', {}, 'Users have the rights that ', code(authorize.url), ' grants'));
  return items.length ? html('ul', { class: 'rules' }, ...items) : 'None. Only tokens with their own rights have access.';
}

/** @type {import('./route.js').View} */
export function showNamespaces(root, _params, signal) {
  /** @type {Table<Namespace>} */
  const table = new Table('Namespaces', ({ name }) => name, [
    { title: 'Namespace', cell: ({ name }) => html('a', { href: address('channels', { namespace: name }) }, code(name)) },
    { title: 'Pattern', cell: ({ pattern }) => html('span', { class: 'nowrap' }, pattern ?? NONE) },
    { title: 'Features', cell: features },
    { title: 'Channels', kind: 'number', cell: channelCount },
    { title: 'Differences', kind: 'prose', cell: differences },
    { title: 'Rules', kind: 'prose', cell: rules },
  ]);
  const list = liveList(table, signal, {
    load: (query, signal) => request('namespaces', { query: { ...query, differing: 'true' }, signal }),
    after: ({ name }) => name,
    empty: () => html('span', {}, 'This node has no namespaces. ', html('a', { href: 'readme#channels/namespaces' }, 'Read how to add one'), '.'),
  });
  const description = 'A namespace gives its settings and rules to all channels whose names start with it. With a pattern, it creates them on first use.';
  root.append(heading('Namespaces', description), html('div', { class: 'panel card' }, list.element));
}
