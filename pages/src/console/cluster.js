// Describes the response of `GET /cluster`, for the home page and the console.

import { NONE, compact } from './format.js';

/** @typedef {{ id: string, address: string | null, role: string, live: boolean, version: number, applied: number | null }} Member */
/**
 * @typedef {object} Cluster
 * @property {string} id The node that has responded.
 * @property {string | null} cluster
 * @property {string | null} leader
 * @property {string | null} apart
 * @property {string | null} disk
 * @property {number} term
 * @property {number} epoch
 * @property {number} committed
 * @property {Member[]} nodes
 * @property {{ node: string, up: boolean, roundTripUs: number | null }[]} links
 */
/** @typedef {{ text: string, tone: 'good' | 'bad' | '' }} Status */

/**
 * @param {Member} node
 * @param {Cluster} cluster
 * @returns {Status}
 */
export function nodeState(node, cluster) {
  const behind = node.applied === null ? 0 : cluster.committed - node.applied;
  if (!node.live) return { text: 'not live', tone: 'bad' };
  return { text: behind > 0 ? `live, ${compact(behind)} behind` : 'live', tone: 'good' };
}

/**
 * @param {Member} node
 * @param {Cluster} cluster
 * @returns {Status}
 */
export function linkState(node, cluster) {
  const link = cluster.links.find((candidate) => candidate.node === node.id);
  if (node.id === cluster.id) return { text: 'this node', tone: '' };
  if (!link?.up) return { text: 'down', tone: 'bad' };
  return { text: link.roundTripUs ? `up, ${compact(link.roundTripUs / 1000)} ms` : 'up', tone: 'good' };
}

/** @param {Member} node */
export const nodeAddress = (node) => node.address ?? NONE;

/**
 * What needs the operator's attention, if anything.
 * @param {Cluster} cluster
 */
export function clusterProblem(cluster) {
  if (!cluster.cluster) return 'This node has not joined a cluster yet.';
  if (cluster.apart) return `Found another cluster at ${cluster.apart}. Both clusters have channels, so they stay separate until you join one to the other manually.`;
  if (cluster.disk) return `${cluster.disk} Until this is resolved, this node cannot create or delete channels.`;
  if (!cluster.leader) return 'The cluster has no leader. Channels cannot be created or deleted until one is elected.';
  return '';
}

/** @param {Cluster} cluster */
export function clusterSummary({ nodes, term, epoch }) {
  if (nodes.length === 1) return 'Running as a single node.';
  return `${nodes.length} nodes, ${nodes.filter((node) => node.live).length} live. Term ${term}, epoch ${epoch}.`;
}
