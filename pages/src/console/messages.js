// Shows the messages of a channel or a wildcard as they arrive, newest first.

import { describe, isPermanent } from './api.js';
import { html, update } from './dom.js';
import { bytes, clock, counted, truncated } from './format.js';
import { readSocket, readStream } from './subscription.js';
import { badge, card, channelLink, code, notice, userName } from './widgets.js';

/** Older messages are removed from the page. */
const MESSAGES_MAX = 200;
/** Longer messages are shown in full only on request. */
const CHARACTERS_MAX = 4000;
/** The page is redrawn at most this often, however fast messages arrive. */
const REDRAW_MS = 200;
const RECONNECT_MS = 2000;
/** The close code after the last message of a closed stream. */
const STREAM_CLOSED = 4410;

/**
 * A line of a JSON stream.
 * @typedef {object} Line
 * @property {string} [event] Absent from messages.
 * @property {string} [channel]
 * @property {string} [match] The pattern of a wildcard.
 * @property {boolean} [truncated]
 * @property {string | null} [cursor]
 * @property {number} [time]
 * @property {string} [type]
 * @property {string} [data]
 * @property {string} [user]
 * @property {string} [name]
 * @property {{ channel: string }} [source]
 * @property {string} [resume]
 * @property {number | null} [lost] Null if the number is unknown.
 * @property {number} [code] Why the server ends the stream.
 */

/** @param {Line} line */
function describeEvent({ event, channel, lost }) {
  if (event === 'removed') return [code(channel), ' was deleted or has expired'];
  if (event === 'synced') return ['Some latest messages are missing, because there are more channels than maxSnapshot'];
  return [lost ? `${counted(lost, 'message')} missed` : 'Messages may have been missed'];
}

/** @param {Line} line */
function render(line) {
  if (line.event) return html('li', { class: 'gap' }, ...describeEvent(line));
  const { channel, match, time, type, data = '', user, name, cursor, source } = line;
  const size = type === 'binary' ? atob(data).length : new Blob([data]).size;
  const text = html('pre', {}, truncated(data, CHARACTERS_MAX));
  const expand = html('button', { type: 'button', class: 'small', click() { update(text, data); expand.remove(); } }, 'Show all');
  const details = html('div', {}, html('time', {}, clock(time ?? Date.now())), match && channelLink(channel), source && code(source.channel),
    user && userName(user), name && badge(name), type === 'binary' && badge('binary, as Base64'), data.length > CHARACTERS_MAX && expand,
    html('span', { class: 'size' }, cursor && `${cursor} · `, bytes(size)));
  return html('li', {}, details, text);
}

/**
 * @param {AbortSignal} signal
 * @param {object} source
 * @param {string} source.resource The path of a JSON stream.
 * @param {string} [source.id] The channel's id, unless it is Pusher's.
 * @param {string} [source.pattern] A wildcard. Its stream has no cursor to resume from.
 * @param {string} [source.token] The channel's token.
 * @param {string} [source.since] Where to start, if the channel has a history.
 * @param {boolean} [source.isPaused] Whether to wait for the operator before subscribing.
 * @param {string} source.hint
 * @param {(line: Line) => Line} [source.decode] Converts a message for display.
 * @param {(error: unknown) => void} [source.onRefused] Called when the server refuses the stream for good.
 */
export function messageFeed(signal, { resource, id, pattern, token, since, isPaused = false, hint, decode = (line) => line, onRefused }) {
  const list = html('ol', { class: 'messages', tabindex: '0', 'aria-label': 'Messages, newest first', hidden: true });
  const empty = html('p', { class: 'empty' }, 'No messages yet.');
  const [state, status] = [html('span', { role: 'status' }), notice()];
  const toggle = html('button', { type: 'button', class: 'small', click: () => watching ? pause() : watch() });
  /** @type {AbortController | null} */
  let watching = null;
  /** @type {Line[]} */
  let pending = [];
  let timer = 0;
  let hasOpened = false;

  function redraw() {
    timer = 0;
    list.prepend(...pending.splice(0).reverse().map((line) => render(line.event ? line : decode(line))));
    while (list.children.length > MESSAGES_MAX) list.lastChild?.remove();
    [list.hidden, empty.hidden] = [false, true];
  }

  /** @param {Line[]} lines */
  function receive(lines) {
    for (const line of lines) {
      if (since !== undefined && line.cursor && !pattern) since = line.cursor;
      if (line.event === 'open') {
        update(state, badge('live', 'good'));
        status.show('');
        // Without a cursor, nothing tells what was published since the previous stream ended.
        if (hasOpened && (since === undefined || pattern)) pending.push({ event: 'gap' });
        hasOpened = true;
      }
      if (line.code === STREAM_CLOSED) finish();
      if (!line.event || line.event === 'gap' || line.event === 'removed' || line.truncated || line.resume === 'gap') pending.push(line);
    }
    pending = pending.slice(-MESSAGES_MAX);
    if (pending.length) timer ||= setTimeout(redraw, REDRAW_MS);
  }

  function pause() {
    watching?.abort();
    watching = null;
    toggle.textContent = 'Watch';
    update(state, badge('paused'));
  }

  function finish() {
    watching?.abort();
    toggle.hidden = true;
    empty.textContent = 'No messages.';
    update(state, badge('closed'));
  }

  async function watch() {
    watching?.abort();
    watching = new AbortController();
    const own = AbortSignal.any([signal, watching.signal]);
    const channel = id ?? pattern;
    toggle.textContent = 'Pause';
    while (!own.aborted) {
      update(state, badge('connecting', 'warn'));
      try {
        const hasConnected = channel && await readSocket({ channel, since: since || undefined, token }, own, receive);
        if (!hasConnected) await readStream(resource, { query: { channels: pattern, since, token }, signal: own }, receive);
      } catch (error) {
        if (own.aborted) return;
        status.show(describe(error));
        if (isPermanent(error)) {
          pause();
          onRefused?.(error);
          return;
        }
      }
      if (own.aborted) return;
      update(state, badge('reconnecting', 'warn'));
      await new Promise((resolve) => setTimeout(resolve, RECONNECT_MS));
    }
  }

  if (isPaused) pause();
  else watch();
  return card('Messages', html('div', { class: 'tools' }, state, toggle), html('p', { class: 'hint' }, hint), status.element, list, empty);
}
