// What a work queue is doing: why no task starts, its totals, and charts of its throughput and backlog.

import { chart } from './chart.js';
import { html, update } from './dom.js';
import { duration, exact, timestamp } from './format.js';
import { isFailing, isStalled, isUnattended } from './queue_state.js';
import { Samples } from './samples.js';
import { notice } from './widgets.js';

/** @import { Channel } from './channels.js' */

/** @type {import('./chart.js').ChartOptions[]} */
const CHARTS = [
  { title: 'Tasks per second', lines: { Succeeded: 'succeeded_total', Added: 'added_total', Failed: 'failed_total' } },
  { title: 'Backlog', lines: { Ready: 'ready', Delayed: 'delayed', Blocked: 'blocked' } },
];
/** @type {[keyof NonNullable<Channel['totals']>, string][]} */
const TOTALS = [['added', 'Added in total'], ['succeeded', 'Succeeded'], ['failed', 'Failed attempts'], ['dead', 'Became dead letters']];

/** @param {Channel} queue */
function warning(queue) {
  if (typeof queue.ready !== 'number') return 'The storage is unavailable, so the state of this queue is unknown.';
  const end = queue.pausedUntil ? `${timestamp(queue.pausedUntil)}, or until ` : '';
  if (queue.paused) return `This queue is paused. It accepts tasks, but workers get none until ${end}you resume it.`;
  if (isUnattended(queue)) return 'Tasks are ready, but this queue has no workers.';
  if (isStalled(queue)) return `Tasks are ready, but none has started or succeeded for ${duration(queue.stalledFor ?? 0)}.${queue.leased ? ' A leased task may have hung.' : ''}`;
  return isFailing(queue) ? `Every attempt has failed for ${duration(queue.failingFor ?? 0)}. The delayed tasks show their errors.` : '';
}

/**
 * The charts do not use `/metrics`, which has only the largest queues, and those only on the storage leader.
 * @param {Channel} queue
 * @returns {import('./samples.js').Values}
 */
function measure({ totals, ready = null, delayed = null, blocked = null }) {
  const values = new Map(Object.entries({ ready, delayed, blocked }));
  for (const [name] of TOTALS) values.set(`${name}_total`, totals?.[name] ?? null);
  return values;
}

export function queueActivity() {
  const samples = new Samples();
  const status = notice('warn');
  const values = TOTALS.map(() => html('strong'));
  const tiles = TOTALS.map(([, label], index) => html('div', { class: 'panel tile' }, values[index], label));
  const charts = CHARTS.map((options) => chart(samples, options));
  return {
    element: html('div', { class: 'activity' }, status.element,
      html('div', { class: 'tiles', role: 'group', 'aria-label': 'Totals' }, ...tiles),
      html('div', { class: 'charts' }, ...charts.map(({ element }) => element))),
    /** @param {Channel} queue */
    show(queue) {
      status.show(warning(queue));
      for (const [index, [name]] of TOTALS.entries()) update(values[index], exact(queue.totals?.[name]));
      samples.add(measure(queue));
      for (const { draw } of charts) draw();
    },
  };
}
