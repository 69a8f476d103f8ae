// Bans users, lists the bans and lifts them, and rechecks a user's rights.

import { ApiError, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html } from './dom.js';
import { date, exact, unquoted } from './format.js';
import { filters, liveList, searchInput } from './list.js';
import { nameSearch } from './name_search.js';
import { POLL_MS } from './poll.js';
import { Table } from './table.js';
import { badge, field, heading, rowButton, select, userLink, userName } from './widgets.js';

/** @typedef {{ user: string, notBefore: number }} Revocation */

const FOREVER = '-1';
/** The `notBefore` of a permanent ban: the end of the year 9999. */
const PERMANENT = 253402300799;
/** How far the browser's clock may be behind the server's. */
const CLOCK_SKEW_MS = 600000;
/** @type {[string, string][]} */
const DURATIONS = [['1h', '1 hour'], ['24h', '1 day'], ['168h', '7 days'], [FOREVER, 'Forever'], ['', 'Only revoke the current tokens']];

/** @param {Revocation} revocation */
const banned = ({ notBefore }) => notBefore >= PERMANENT ? 'banned forever' : `banned until ${date(notBefore * 1000)}`;

/**
 * @param {string} user
 * @param {() => void} onDone
 */
export function askToBan(user, onDone) {
  const length = select(DURATIONS);
  confirmChange({
    title: 'Ban this user?',
    content: [html('p', {}, 'All connections of ', userName(user), ' are closed, and the user\'s signed tokens are refused.'), field('Duration', length)],
    action: 'Ban',
    async run() {
      /** @type {{ data: Revocation }} */
      const { data } = await request('revocations', { method: 'POST', body: { user, ban: length.value === FOREVER ? -1 : length.value || undefined } });
      onDone();
      const latestEnd = Date.now() + parseInt(length.value || '0') * 3600000 + CLOCK_SKEW_MS;
      if (length.value !== FOREVER && data.notBefore * 1000 > latestEnd) throw new ApiError(409, `The user is already ${banned(data)}. To shorten a ban, lift it first.`);
      return length.value ? `The user is ${banned(data)}.` : 'The user\'s tokens are revoked.';
    },
  });
}

/**
 * @param {string} user
 * @param {() => void} onDone
 */
function askToLift(user, onDone) {
  confirmChange({
    title: 'Lift this ban?',
    content: [html('p', {}, 'All unexpired tokens of ', userName(user), ' are accepted again, including those that were revoked.')],
    action: 'Lift',
    async run() {
      await request('revocations', { method: 'DELETE', query: { user } });
      onDone();
      return 'The ban is lifted.';
    },
  });
}

/** @param {string} user */
function askToRecheck(user) {
  const channel = html('input', { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', placeholder: 'All channels' });
  confirmChange({
    title: 'Recheck this user\'s rights?',
    content: [html('p', {}, 'Your backend is asked again about ', userName(user), '. Subscriptions that it no longer allows are ended.'), field('Channel', channel)],
    action: 'Recheck',
    async run() {
      /** @type {{ data: { checked: number, ended: number } }} */
      const { data } = await request('rechecks', { method: 'POST', body: { user, channel: channel.value.trim() || undefined } });
      return `Subscriptions checked: ${exact(data.checked)}. Ended: ${exact(data.ended)}.`;
    },
  });
}

/** @param {Revocation} revocation */
function effect(revocation) {
  const time = revocation.notBefore * 1000;
  return time > Date.now() ? badge(banned(revocation), 'bad') : badge(`tokens revoked on ${date(time)}`);
}

/** @type {import('./route.js').View} */
export function showBans(root, params, signal) {
  /** @type {Table<Revocation>} */
  const table = new Table('Bans', ({ user }) => user, [
    { title: 'User', cell: ({ user }) => userLink(user) },
    { title: 'Status', kind: 'wide', cell: effect },
    { title: 'Actions', kind: 'actions', cell: ({ user }) => rowButton('Lift', `the ban of ${user}`, () => askToLift(user, list.refresh)) },
  ]);
  const text = () => params.get('search') ?? '';
  const search = nameSearch('revocations', (/** @type {Revocation} */ { user }) => user);
  const form = filters(params, signal, () => list.restart(), { Search: searchInput('search', "Part of a user's name") });
  const list = liveList(table, signal, {
    interval: () => POLL_MS * (text() ? search.pages() : 1),
    load: (page, signal) => text() ? search.find(text(), page.limit, signal) : request('revocations', { query: page, signal }),
    after: ({ user }) => text() ? undefined : user,
    empty: () => text() ? 'No ban or revocation matches this search.' : 'Nobody is banned.',
  });
  const user = html('input', { required: true, pattern: '.*\\S.*', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    askToBan(unquoted(user.value), () => {
      user.value = '';
      list.refresh();
    });
  };
  const recheck = html('button', { type: 'button', click: () => user.reportValidity() && askToRecheck(unquoted(user.value)) }, 'Recheck…');
  root.append(
    heading('Bans', 'Users whose signed tokens are refused. Bans do not apply to channel tokens or Pusher clients.'),
    html('form', { class: 'inline', submit }, field('User', user), html('button', {}, 'Ban…'), recheck),
    form,
    html('div', { class: 'panel card' }, list.element));
}
