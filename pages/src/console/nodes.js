// The nodes of the cluster.

import { request } from './api.js';
import { clusterProblem, clusterSummary, linkState, nodeAddress, nodeState } from './cluster.js';
import { html, update } from './dom.js';
import { liveList } from './list.js';
import { address } from './route.js';
import { Table } from './table.js';
import { badge, code, heading, notice } from './widgets.js';

/** @import { Cluster, Member, Status } from './cluster.js' */

const UNKNOWN = 'The members of the cluster.';

/** @param {Status} status */
const statusBadge = ({ text, tone }) => badge(text, tone);

/** @type {import('./route.js').View} */
export function showNodes(root, _params, signal) {
  const [summary, health] = [html('span', {}, UNKNOWN), notice()];
  /** @type {Table<{ node: Member, cluster: Cluster }>} */
  const table = new Table('Nodes', ({ node }) => node.id, [
    { title: 'Node', cell: ({ node }) => code(node.id) },
    { title: 'Address', cell: ({ node }) => code(nodeAddress(node)) },
    { title: 'Role', cell: ({ node }) => node.role },
    { title: 'State', cell: ({ node, cluster }) => statusBadge(nodeState(node, cluster)) },
    { title: 'Link', cell: ({ node, cluster }) => statusBadge(linkState(node, cluster)) },
    { title: 'Protocol', kind: 'number', cell: ({ node }) => String(node.version) },
    { title: 'Actions', kind: 'actions', cell: ({ node }) => html('a', { href: address('connections', { node: node.id }) }, 'Connections') },
  ]);
  const list = liveList(table, signal, {
    size: Infinity,
    empty: () => 'No nodes are known yet.',
    async load(_page, signal) {
      /** @type {{ data: Cluster }} */
      const { data: cluster } = await request('cluster', { signal }).catch((error) => {
        update(summary, UNKNOWN);
        throw error;
      });
      update(summary, clusterSummary(cluster));
      health.show(clusterProblem(cluster));
      return { data: cluster.nodes.map((node) => ({ node, cluster })) };
    },
  });
  root.append(heading('Nodes', summary), health.element, html('div', { class: 'panel card' }, list.element));
}
