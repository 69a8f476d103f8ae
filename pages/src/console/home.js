// The live parts of the home page: the node's statistics and the cluster's status.

import { ApiError, hasStatus, request } from './api.js';
import { clusterProblem, clusterSummary, linkState, nodeAddress, nodeState } from './cluster.js';
import { byId, html, update } from './dom.js';
import { NONE, clock, compact } from './format.js';
import { lastSampleTime, latest, onSample } from './metrics.js';
import { poll } from './poll.js';
import { isSignedOut } from './session.js';

/** The metric that each element shows, by its id. */
const STATISTICS = {
  'count-channels': 'wrs_channels',
  'count-clients': 'wrs_clients',
  'rate-in': 'wrs_messages_received_total',
  'rate-out': 'wrs_messages_sent_total',
};

/** @param {unknown} error */
function showStatistics(error) {
  const time = lastSampleTime();
  byId('statistics').hidden = hasStatus(error, 401) || (isSignedOut() && !error && !time);
  for (const [id, metric] of Object.entries(STATISTICS)) {
    const value = latest(metric);
    update(byId(id), value === undefined ? NONE : compact(value));
  }
  document.body.classList.toggle('stale', Boolean(error && time));
  byId('pulse').className = `pulse ${error ? 'off' : time ? 'on' : ''}`;
  const problem = error instanceof ApiError ? error.message : 'The node is not responding. Retrying…';
  const age = time ? ` Last updated at ${clock(time)}.` : '';
  update(byId('fresh'), error ? problem + age : time ? 'Updated every two seconds.' : 'Loading…');
}

/** @param {import('./cluster.js').Cluster} cluster */
function showCluster(cluster) {
  const rows = cluster.nodes.map((node) => html('tr', {},
    html('td', { class: 'id' }, node.id),
    html('td', {}, nodeAddress(node)),
    html('td', { class: node.role === 'leader' && 'leads' }, node.role),
    ...[nodeState(node, cluster), linkState(node, cluster)].map(({ text, tone }) => html('td', { class: tone }, text))));
  update(byId('cluster-words'), clusterProblem(cluster) || clusterSummary(cluster));
  update(byId('cluster-nodes'), ...rows);
  byId('cluster').hidden = false;
}

/** @param {AbortSignal} signal */
export function showHome(signal) {
  onSample(signal, showStatistics);
  poll(signal, async (signal) => showCluster((await request('cluster', { signal })).data), (error) => {
    if (error instanceof ApiError) byId('cluster').hidden = true;
  });
}
