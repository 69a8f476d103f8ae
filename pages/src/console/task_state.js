// Describes the state of a task, for the lists and for the task's own page.

import { html } from './dom.js';
import { NONE, duration, timestamp, truncated } from './format.js';
import { badge, code } from './widgets.js';

/** @import { Task } from './task_requests.js' */

/** @type {Record<string, 'good' | 'warn' | 'bad' | undefined>} */
const TONES = { succeeded: 'good', cancelled: 'warn', dead: 'bad' };

/** @param {Task} task */
export const stateBadge = ({ state }) => badge(state, TONES[state]);

/** @param {Task} task */
export const hasFinished = ({ state }) => ['succeeded', 'cancelled', 'replaced'].includes(state);

/** @param {number} [time] */
export const fromNow = (time = 0) => `in ${duration(time - Date.now())}`;

/** @param {Task} task */
export function runningTime({ startedAt, finishedAt = Date.now() }) {
  if (startedAt === undefined) return NONE;
  const millis = Math.max(0, finishedAt - startedAt);
  return millis < 1000 ? `${millis} ms` : duration(millis);
}

/**
 * @param {Task} task
 * @param {number} length Longer results are truncated.
 */
export function taskResult({ result, resultOmitted }, length = Infinity) {
  return resultOmitted ? badge('omitted', 'warn') : code(result && truncated(result, length));
}

/** @param {Task} task */
export function failure({ error, failedAt, stack }) {
  return [
    error && html('bdi', { class: 'task-error' }, error),
    typeof failedAt === 'number' && html('small', {}, `Failed ${timestamp(failedAt)}`),
    stack && html('details', { class: 'task-stack' }, html('summary', {}, 'Stack trace'), html('pre', { tabindex: '0' }, stack)),
  ];
}

/** @param {import('./channels.js').Channel} channel Says which finished tasks can be found. */
export function retention({ queue }) {
  if (queue?.keep) return `This queue keeps finished tasks for up to ${duration(queue.keep)}.`;
  return html('span', {}, 'This queue does not keep finished tasks. ', html('a', { href: 'readme#queues/keep-results' }, 'Read how to keep them'), '.');
}
