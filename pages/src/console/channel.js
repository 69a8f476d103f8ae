// One channel, with its messages, presence and webhooks, or with its tasks.

import { describe, isAbsent, path, request } from './api.js';
import { lacksToken, tokenForm } from './channel_token.js';
import { clientCount, expiry } from './channels.js';
import { html, update } from './dom.js';
import { NONE, counted, duration, exact } from './format.js';
import { messageFeed } from './messages.js';
import { poll } from './poll.js';
import { occupancyCard, presenceCard } from './presence.js';
import { taskCard } from './queue.js';
import { queueActivity } from './queue_activity.js';
import { pauseButton } from './queue_pause.js';
import { oldestReady, workers } from './queue_state.js';
import { address, markTab } from './route.js';
import { canRead, channelTokens } from './session.js';
import { channelWebhooks } from './webhooks.js';
import { card, channelLink, code, definitions, heading, notice } from './widgets.js';

/** @import { Channel } from './channels.js' */

/** How many stored messages are shown at first. */
const RECENT_MESSAGES = 50;

/** @param {number} count */
const limit = (count = -1) => count < 0 ? 'no limit' : exact(count);

/**
 * What a channel stores.
 * @param {Channel} channel
 * @returns {Record<string, import('./dom.js').Child>}
 */
function storage(channel) {
  const { history, stored, durable, closed, queue } = channel;
  if (queue) {
    return {
      Workers: workers(channel),
      'Oldest ready task': oldestReady(channel),
      Concurrency: limit(queue.concurrency),
      Rate: queue.rate || 'no limit',
      Lease: duration(queue.lease),
      Attempts: limit(queue.attempts),
      Groups: queue.ordered === false ? 'unordered' : 'ordered',
      'Group limit': limit(queue.groupLimit ?? (queue.ordered === false ? -1 : 1)),
      'Group size': limit(queue.groupSize),
      ...(queue.deadLetters && { 'Reports dead letters to': channelLink(queue.deadLetters) }),
    };
  }
  if (!history) return { History: 'none' };
  const parts = [stored ? counted(stored.messages, 'message') : NONE, durable && 'durable', closed && 'closed'];
  const limits = [counted(history.size, 'message'), history.ttl >= 0 && duration(history.ttl)];
  return { History: parts.filter(Boolean).join(', '), 'History limit': limits.filter(Boolean).join(', ') };
}

/** @param {Channel} channel */
function facts(channel) {
  const { id, pattern, feed, queue, clientLimit } = channel;
  const collects = feed && { Sources: code(feed.channels.join(', ')), Events: feed.events.join(', ') };
  // Only the workers on a WebSocket are clients, so a queue's count matters only for its limit.
  const clients = (!queue || clientLimit >= 0) && { Clients: clientCount(channel) };
  const entries = { Id: code(id), Pattern: pattern, ...collects, ...clients, ...storage(channel), 'Expires in': expiry(channel) };
  return definitions(entries);
}

/**
 * @param {Channel} channel
 * @param {AbortSignal} signal
 * @param {(error: unknown) => void} onRefused
 */
function contents(channel, signal, onRefused) {
  const { id, name, history, presence, presenceState, clientLimit } = channel;
  const token = channelTokens.get(name ?? id);
  // Subscribing by name would create the channel again after it is deleted.
  const parts = [messageFeed(signal, {
    resource: path('channels', id, 'stream'),
    id,
    token,
    since: history && `-${RECENT_MESSAGES}`,
    isPaused: clientLimit >= 0,
    hint: `While you watch, the console counts as one client of this channel${clientLimit >= 0 ? ', which has a client limit' : ''}.`,
    onRefused,
  })];
  if (presence) parts.push(presenceCard(signal, path('channels', id, 'presence'), token, presenceState));
  if (channel.feed?.events.some((event) => event !== 'message')) parts.push(occupancyCard(signal, path('channels', id, 'occupancy'), token));
  if (history) parts.push(channelWebhooks(signal, channel));
  return parts;
}

/** @param {string} pattern */
function unwatchable(pattern) {
  return card('Messages', html('p', { class: 'empty' }, `Only pub-sub channels can be watched. On this ${pattern} channel, the console would take part as a client.`));
}

/** @type {import('./route.js').View} */
export function showChannel(root, params, signal) {
  /** The channel's name, or its id if it has none. */
  let label = params.get('id') ?? '';
  const status = notice();
  const [summary, body] = [html('dl', { class: 'panel facts', hidden: true }), html('div', { class: 'stack' })];
  const [statistics, pause] = [html('div'), pauseButton(() => refresh())];
  const links = html('div', { class: 'buttons' }, pause.element, ...[['connections', 'Connections'], ['refusals', 'Refusals']].map(([view, text]) => (
    html('a', { class: 'button small', href: address(view, { channel: label }) }, text))));
  const back = html('a', { class: 'back', href: address('channels') }, 'All channels');
  root.append(back, heading(code(label), null, links), status.element, summary, statistics, body);

  let shown = new AbortController();
  /** The channel whose contents are shown. Empty once it is gone, because a channel that is created again can have the same id. */
  let shownId = '';
  /** @type {ReturnType<typeof taskCard> | undefined} */
  let tasks;
  /** @type {ReturnType<typeof queueActivity> | undefined} */
  let activity;

  /** @param {unknown} [error] Why a request was refused. */
  function askForToken(error) {
    const problem = channelTokens.delete(label) ? describe(error) : '';
    shown.abort();
    pause.element.hidden = true;
    body.replaceChildren(tokenForm(problem, (token) => {
      channelTokens.set(label, token);
      shownId = '';
      root.querySelector('h1')?.focus();
      refresh();
    }));
    if (problem) body.querySelector('input')?.focus();
  }

  /** @param {Channel} channel */
  function open(channel) {
    shown.abort();
    shown = new AbortController();
    shownId = channel.id;
    label = channel.name ?? channel.id;
    const list = channel.queue ? 'queues' : 'channels';
    Object.assign(back, { href: address(list), textContent: `All ${list}` });
    markTab(list);
    activity = channel.queue && queueActivity();
    statistics.replaceChildren(activity?.element ?? '');
    const own = AbortSignal.any([signal, shown.signal]);
    if (channel.pattern !== 'pub-sub' && !channel.queue) body.replaceChildren(unwatchable(channel.pattern));
    else if (!canRead(channel)) askForToken();
    else if (!channel.queue) body.replaceChildren(...contents(channel, own, onError));
    else {
      tasks = taskCard(own, channel, channelTokens.get(label), params, { onChange: refresh, onError });
      body.replaceChildren(...tasks.cards, channelWebhooks(own, channel));
    }
  }

  /** @param {unknown} error */
  function onError(error) {
    if (isAbsent(error)) shownId = '';
    if (lacksToken(label, error)) askForToken(error);
  }

  const refresh = poll(signal, async (signal) => {
    /** @type {{ data: Channel }} */
    const { data: channel } = await request(path('channels', label), { query: { token: channelTokens.get(label) }, signal });
    update(summary, ...facts(channel));
    summary.hidden = false;
    if (channel.id !== shownId) open(channel);
    tasks?.showCounts(channel);
    activity?.show(channel);
    pause.show(channel);
  }, (error) => {
    status.report(lacksToken(label, error) ? null : error);
    for (const part of [summary, statistics]) part.classList.toggle('outdated', Boolean(error));
    onError(error);
    // A name can be used again, unlike an id.
    return isAbsent(error) && label.includes(':');
  });
}
