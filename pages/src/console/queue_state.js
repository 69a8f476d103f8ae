// Describes the state of a work queue, for every view that shows one.

import { html } from './dom.js';
import { NONE, counted, duration, exact } from './format.js';
import { address } from './route.js';
import { badge } from './widgets.js';

/** @import { Channel } from './channels.js' */

/** Workers may be absent this long, as during a deployment. The alert `WrsQueueWithoutWorkers` uses the same age. */
const UNATTENDED_MS = 60000;
/** All workers may be busy this long. The alert `WrsQueueStalled` uses the same time. */
const STALLED_MS = 300000;
/** Retries may bridge an outage of this length. The alert `WrsQueueFailing` uses the same time. */
const FAILING_MS = 240000;

/** @param {Channel} queue A busy worker does not wait, but holds a lease. */
const hasNoWorkers = ({ waitingWorkers, leased }) => waitingWorkers === 0 && leased === 0;

/**
 * Whether old tasks are ready, and only the lack of a worker keeps them from running.
 * @param {Channel} queue
 */
export const isUnattended = (queue) => !queue.paused && hasNoWorkers(queue) && (queue.oldestReadyAge ?? 0) > UNATTENDED_MS;

/**
 * Whether tasks have been ready for long while none has started or succeeded. The server does not count a pause or a rate limit.
 * @param {Channel} queue
 */
export const isStalled = (queue) => (queue.stalledFor ?? 0) > STALLED_MS;

/**
 * Whether attempts have failed for long while none has succeeded. The server does not count a pause.
 * @param {Channel} queue
 */
export const isFailing = (queue) => (queue.failingFor ?? 0) > FAILING_MS;

/** @param {Pick<Channel, 'paused' | 'pausedUntil'>} state Of a queue or a group. */
export const pausedBadge = ({ paused, pausedUntil }) => paused && badge(pausedUntil ? `paused, ${duration(pausedUntil - Date.now())} left` : 'paused', 'warn');

/** @param {Channel} queue */
export const pausedGroupsBadge = ({ pausedGroups }) => pausedGroups ? badge(counted(pausedGroups, 'paused group'), 'warn') : null;

/**
 * A badge with the reason why no task succeeds, if there is one.
 * @param {Channel} queue
 */
export function stoppedBadge(queue) {
  if (queue.paused) return pausedBadge(queue);
  if (isUnattended(queue)) return badge('no workers', 'bad');
  /** @type {(state: string, text: string) => HTMLElement} */
  const link = (state, text) => html('a', { href: address('channel', { id: queue.name ?? queue.id, state }) }, badge(text, 'bad'));
  if (isStalled(queue)) return link(queue.leased ? 'leased' : 'ready', `no progress for ${duration(queue.stalledFor ?? 0)}`);
  return isFailing(queue) && link('delayed', `failing for ${duration(queue.failingFor ?? 0)}`);
}

/** @param {Channel} queue */
export function workers(queue) {
  const { waitingWorkers, leased } = queue;
  if (typeof waitingWorkers !== 'number') return NONE;
  if (hasNoWorkers(queue)) return 'none';
  return [waitingWorkers && `${exact(waitingWorkers)} waiting`, leased && `busy with ${counted(leased, 'task')}`].filter(Boolean).join(', ');
}

/** @param {Channel} queue */
export const oldestReady = ({ oldestReadyAge }) => typeof oldestReadyAge === 'number' ? duration(oldestReadyAge) : NONE;
