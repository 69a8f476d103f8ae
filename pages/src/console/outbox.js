// The overview's part on the outbox: its state, and the rows that were refused or wait.
//
// Each request for the rows is a query in the application's database. So it is made only while the metrics show a problem.

import { describe, hasStatus, request } from './api.js';
import { html, update } from './dom.js';
import { counted, duration, exact } from './format.js';
import { latest, onSample } from './metrics.js';
import { poll } from './poll.js';
import { requiresToken } from './session.js';
import { Table } from './table.js';
import { card, code, notice, rowButton, withId } from './widgets.js';

/** @typedef {{ id: number, key: string, channel: string, age: number }} Row */
/** @typedef {Row & { error: string }} RefusedRow */
/** @typedef {Row & { group: string | null, reason: string, remedy: string }} WaitingRow */
/** @typedef {{ foreign: boolean, refused: RefusedRow[], waiting: WaitingRow[] }} Rows */

/** A row that has waited for longer needs attention. */
const LAG_SECONDS = 60;
const REFRESH_MS = 5000;
/** The server waits for a silent database for up to 20 seconds, and then says so. */
const TIMEOUT_MS = 25000;
/** More rows would push the rest of the overview out of sight. */
const FIRST_ROWS = 5;
/** The most rows that the server lists of each kind. */
const LISTED_MAX = 100;
/** @type {Rows} */
const NO_ROWS = { foreign: false, refused: [], waiting: [] };

/** @param {string} name */
const gauge = (name) => latest(`wrs_outbox_${name}`);

const hasProblem = () => gauge('connected') === 0 || Boolean(gauge('refused_rows') || gauge('waiting_rows'));

/**
 * @param {HTMLElement} line It is hidden on a node without an outbox.
 * @param {unknown} error Of the last request for the rows.
 */
function showState(line, error) {
  const connected = gauge('connected');
  const [backlog = 0, waiting = 0, oldest = 0, refused = 0, isForeign, isStranded] = ['backlog_rows', 'waiting_rows', 'oldest_seconds', 'refused_rows', 'foreign', 'stranded'].map(gauge);
  line.hidden = connected === undefined;
  line.className = `outbox ${!connected ? 'notice' : isForeign || isStranded || refused || oldest > LAG_SECONDS ? 'notice warn' : 'hint'}`;
  if (!connected) {
    return update(line, hasStatus(error, 503) ? describe(error)
      : 'This node cannot use the outbox. Committed rows stay in the table. The log event outbox-unavailable has the reason.');
  }
  update(line, [
    isStranded ? 'Outbox: rows wait, and no server forwards them.'
      : `Outbox: ${counted(backlog, 'row')} to publish${backlog ? `, the oldest for ${duration(oldest * 1000)}` : ''}.`,
    isForeign && 'This installation does not own the table, and leaves it alone. "wrs outbox adopt" hands it over.',
    waiting && `Waiting for a channel or group: ${exact(waiting)}.`,
    `Refused: ${exact(refused)}.`,
    hasProblem() && !requiresToken() && 'The console lists these rows only if the server has an API token.',
  ].filter(Boolean).join(' '));
}

/**
 * The card is hidden while it has no rows.
 * @template {Row & { group?: string | null }} T
 * @param {string} title
 * @param {string} advice
 * @param {(row: T) => import('./dom.js').Child} reason
 */
function rowsCard(title, advice, reason) {
  /** @type {Table<T>} */
  const table = new Table(title, ({ id }) => JSON.stringify(id), [
    { title: 'Row id', cell: ({ id }) => html('span', { class: 'nowrap' }, JSON.stringify(id)) },
    // The channel may not exist, so it is not a link.
    { title: 'Channel', kind: 'wide', cell: ({ channel, group }) => html('div', {}, code(channel), group && html('small', {}, withId('group ', group))) },
    { title: 'Reason', kind: 'prose', cell: reason },
    { title: 'Age', kind: 'number', cell: ({ age }) => duration(age) },
  ]);
  const hint = html('p', { class: 'hint' });
  /** @type {T[]} */
  let rows = [];
  let limit = FIRST_ROWS;
  const more = rowButton('Show more', title.toLowerCase(), () => {
    limit = LISTED_MAX;
    table.element.focus({ preventScroll: true });
    show(rows);
  });
  const element = card(title, hint, table.element, more);
  /** @param {T[]} listed */
  function show(listed) {
    rows = listed;
    table.show(rows.slice(0, limit), null);
    update(hint, advice, rows.length >= LISTED_MAX && ` The list is limited to ${LISTED_MAX} rows.`);
    more.hidden = rows.length <= limit;
    element.hidden = rows.length === 0;
  }
  return { element, show };
}

/** @param {AbortSignal} signal */
export function outboxProblems(signal) {
  const [line, status] = [html('p'), notice()];
  const refused = rowsCard('Refused rows of the outbox', 'Newest first. Delete a row, or correct it and set its error to NULL. A refused command must be inserted again.',
    (/** @type {RefusedRow} */ { error }) => html('bdi', { class: 'task-error' }, error));
  const waiting = rowsCard('Waiting rows of the outbox', 'The first row of each channel or group. It is retried automatically, and the later rows wait for it.',
    (/** @type {WaitingRow} */ { reason, remedy }) => html('div', {}, html('strong', {}, reason), html('small', {}, remedy)));
  let rows = NO_ROWS;
  /** @type {unknown} */
  let failure = null;
  const show = () => {
    showState(line, failure);
    status.show(failure && gauge('connected') ? `The rows of the outbox could not be listed. ${describe(failure)}` : '');
    refused.show(rows.refused);
    // A node derives the reasons from its own channels, which are not those of the table's owner.
    waiting.show(rows.foreign ? [] : rows.waiting);
    for (const { element } of [refused, waiting]) element.classList.toggle('outdated', Boolean(failure));
  };
  const load = poll(signal, async (signal) => {
    rows = hasProblem() && requiresToken() ? (await request('outbox', { signal, timeout: TIMEOUT_MS })).data : NO_ROWS;
  }, (error) => {
    failure = error;
    show();
    // Behind a load balancer, the next request may reach a node that has the route.
    return hasStatus(error, 404);
  }, REFRESH_MS);
  const state = () => `${gauge('connected')} ${hasProblem()}`;
  let known = state();
  onSample(signal, () => {
    if (known !== state()) {
      [known, failure] = [state(), null];
      load();
    }
    show();
  });
  return { notices: [line, status.element], cards: [refused.element, waiting.element] };
}
