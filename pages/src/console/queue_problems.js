// The overview's list of work queues that need attention.

import { attentionCard } from './attention.js';
import { html } from './dom.js';
import { counted, exact } from './format.js';
import { isFailing, isStalled, isUnattended, oldestReady, pausedGroupsBadge, stoppedBadge, workers } from './queue_state.js';
import { address } from './route.js';
import { badge, channelLink } from './widgets.js';

/** @import { Channel } from './channels.js' */

/** The largest page of `GET /channels`. */
const PAGE_SIZE = 1000;

/** @param {Channel} queue A queue that finishes nothing is more urgent than one with dead letters. */
const urgency = (queue) => isUnattended(queue) || isStalled(queue) || isFailing(queue) ? 2 : Number(queue.paused === true);

/** @param {Channel} queue */
function problems(queue) {
  const href = address('channel', { id: queue.name ?? queue.id, state: 'dead' });
  return html('span', { class: 'badges' }, stoppedBadge(queue), pausedGroupsBadge(queue), queue.dead ? html('a', { href }, badge(counted(queue.dead, 'dead letter'), 'bad')) : null);
}

/** @param {AbortSignal} signal */
export const queueProblems = (signal) => attentionCard(signal, {
  title: 'Queues that need attention',
  noun: 'queue',
  query: { queues: 'true', limit: PAGE_SIZE },
  inspect: async (queues) => ({
    found: queues.filter((queue) => urgency(queue) || queue.dead || queue.pausedGroups),
    unknown: queues.filter(({ paused }) => typeof paused !== 'boolean').length,
  }),
  whyUnknown: 'the storage is unavailable',
  order: (a, b) => urgency(b) - urgency(a) || (b.dead ?? 0) - (a.dead ?? 0),
  key: ({ id }) => id,
  columns: [
    { title: 'Queue', kind: 'wide', cell: ({ id, name }) => channelLink(name ?? id) },
    { title: 'Problem', cell: problems },
    { title: 'Workers', cell: workers },
    { title: 'Ready', kind: 'number', cell: ({ ready }) => exact(ready) },
    { title: 'Oldest ready task', kind: 'number', cell: oldestReady },
  ],
});
