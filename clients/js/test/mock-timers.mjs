// Uses each kind of wait in the package under the mock timers of node:test. testing.test.mjs runs it, and test_npm_package.py in an installed copy.
// The arguments are `require` or `import`, and whether the timers are mocked `before` or `after` the package loads.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { mock } from 'node:test';

const MINUTES_MS = 2 * 60_000;
const [loader, mocked] = process.argv.slice(2);
const load = loader === 'require' ? createRequire(import.meta.url) : (name) => import(name);

if (mocked === 'before') mock.timers.enable();
const { startServer } = await load('wrs-client/testing');
if (mocked === 'after') mock.timers.enable();

// Advancing the mock timers must not time out a start, a request or a lease.
const starting = startServer();
mock.timers.tick(MINUTES_MS);
const { relay, restart, stop } = await starting;
const request = relay.request('POST', '/channels/room:1/messages', 'hello');
mock.timers.tick(MINUTES_MS);
await request;

// The publish needs a retry, and the subscription a reconnect.
const events = await relay.follow('stream:ada:1').open();
await Promise.all([restart(), relay.publish('jobs:shout', 'hello')]);

const working = new AbortController();
const seen = [];
await relay.work(
  'jobs:shout',
  async (task) => {
    working.abort();
    mock.timers.tick(MINUTES_MS);
    await relay.stream('stream:ada:1', (out) => out.write(task.data), { task });
    seen.push(task.cancelled.aborted);
  },
  { stop: working.signal },
);
assert.deepEqual(seen, [false]);

let text = '';
for await (const event of events) if (event.kind === 'message') text += event.json().text ?? '';
assert.equal(text, 'hello');

mock.timers.reset();
await relay.publish('room:1', 'with real timers again');
await stop();
console.log('finished');
