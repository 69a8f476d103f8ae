// Runs examples/job-queue with its queues on one node and its user on relays. tests/interop runs it on a single server.

import { test } from 'node:test';
import { ON_RELAYS, startExample } from './example.mjs';
import { freePorts } from './ports.mjs';

// The node, the load balancer, three relays and Redis.
const PORT_COUNT = 6;

test('the jobs of the work queue end their streams for a user on relays', async (t) => {
  const printed = startExample(t, ON_RELAYS, { JOBS_PORT: String(await freePorts(PORT_COUNT)), WRS_SHARDS: '1' }, 2);
  await printed(/Relay 3 is running/);
  for (const outcome of [/small: done, 2262 primes/, /crashing: done, 9592 primes/, /invalid: failed. The limit must/, /hopeless: failed. The job keeps crashing/]) {
    await printed(outcome);
  }
});
