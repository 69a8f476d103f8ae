// The overview: the node's key numbers and live charts, and the queues, webhooks and outbox rows that need attention.

import { request } from './api.js';
import { chart } from './chart.js';
import { clusterProblem } from './cluster.js';
import { html, update } from './dom.js';
import { exact } from './format.js';
import { latest, nodeSamples, onSample } from './metrics.js';
import { outboxProblems } from './outbox.js';
import { poll } from './poll.js';
import { queueProblems } from './queue_problems.js';
import { address } from './route.js';
import { webhookProblems } from './webhooks.js';
import { code, heading, notice } from './widgets.js';

/** @type {import('./chart.js').ChartOptions[]} */
const CHARTS = [
  { title: 'Messages per second', lines: { Published: 'wrs_messages_received_total', Delivered: 'wrs_messages_sent_total' } },
  { title: 'Clients', lines: { Connected: 'wrs_clients' } },
  { title: 'Refusals per second', lines: { Refused: 'wrs_refusals_total' } },
  { title: 'Traffic per second', isBytes: true, lines: { In: 'wrs_received_bytes_total', Out: 'wrs_sent_bytes_total' } },
  { title: 'Backlog', isBytes: true, lines: { Unsent: 'wrs_unsent_bytes' } },
  { title: 'Memory', isBytes: true, lines: { Process: 'process_resident_memory_bytes', Histories: 'wrs_history_bytes' } },
];

const TILES = [
  { label: 'Clients on this node', metric: 'wrs_clients', view: 'connections' },
  { label: 'Channels', metric: 'wrs_channels', view: 'channels' },
  { label: 'Webhooks on this node', metric: 'wrs_hooks', view: 'webhooks' },
  { label: 'Live nodes', metric: 'wrs_live_members', view: 'nodes' },
];

/** @type {import('./route.js').View} */
export function showOverview(root, _params, signal) {
  const [status, health] = [notice(), notice()];
  const outbox = outboxProblems(signal);
  const description = html('span', {}, 'Live metrics of this node.');
  const values = TILES.map(() => html('strong'));
  const tiles = TILES.map(({ label, view }, index) => html('a', { class: 'panel tile', href: address(view) }, values[index], label));
  const charts = CHARTS.map((options) => chart(nodeSamples, options));
  const body = html('div', {}, html('div', { class: 'tiles' }, ...tiles), html('div', { class: 'charts' }, ...charts.map(({ element }) => element)));
  root.append(heading('Overview', description), status.element, health.element, ...outbox.notices,
    html('div', { class: 'stack' }, queueProblems(signal), webhookProblems(signal), ...outbox.cards, body));

  onSample(signal, (error) => {
    status.report(error);
    body.classList.toggle('outdated', Boolean(error));
    for (const [index, { metric }] of TILES.entries()) update(values[index], exact(latest(metric)));
    for (const { draw } of charts) draw();
  });
  // The metrics report a node that does not respond.
  poll(signal, async (signal) => {
    /** @type {{ data: import('./cluster.js').Cluster }} */
    const { data } = await request('cluster', { signal });
    const down = data.nodes.filter((node) => !node.live).map((node) => node.id);
    update(description, 'Live metrics of node ', code(data.id), '.');
    health.show(clusterProblem(data) || (down.length ? `Nodes that are not live: ${down.join(', ')}.` : ''));
  }, () => {});
}
