// The npm package's test server with an outbox. test_outbox_packages.py passes a configuration file and the URL of a database.
import assert from 'node:assert/strict';
import pg from 'pg';
import { outboxCancelGroup, outboxRow } from '../../clients/js/backend/index.js';
import { startServer } from '../../clients/js/testing/index.js';

const [config, outbox] = process.argv.slice(2);
const db = new pg.Client(outbox);
await db.connect();
await assert.rejects(startServer({ outbox: '' }), /outbox must not be empty/);
let server = await startServer({ config, outbox });

/** @param {...(string | null)[]} rows */
async function insert(...rows) {
  for (const row of rows) await db.query('INSERT INTO wrs_outbox (channel, data, options) VALUES ($1, $2, $3)', row);
}

/** @param {string} queue @param {(data: string) => unknown} handle */
async function drained(queue, handle = () => {}) {
  const seen = [];
  const handler = async ({ data }) => {
    seen.push(data);
    await handle(data);
  };
  await server.drain(queue, handler, { delayed: true });
  return seen;
}

const grouped = () => ['1', '2', '3'].map((data) => outboxRow('tenants:a', data, { group: 'a' }));
const refused = ['jobs:a', 'lost', '{"run_at":"soon"}'];

await insert(outboxRow('room:a', 'hello'));
await server.forwardOutbox();
assert.equal((await server.relay.history('room:a'))[0].data, 'hello');

// The rows of handlers take effect before the next task.
await insert(outboxRow('jobs:a', 'deadline', { group: 7, delay: '1h' }), outboxRow('jobs:a', 'order'));
const follow = (data) => insert(data === 'order' ? outboxRow('jobs:a', 'accept') : outboxCancelGroup('jobs:a', 7));
assert.deepEqual(await drained('jobs:a', follow), ['order', 'accept']);

// A drain makes room for the rows of its queue, and does not wait for those of another.
await insert(outboxRow('tiny:a', '1'), outboxRow('tiny:a', '2'), outboxRow('tenants:a', 'deadline', { delay: '1h' }), ...grouped());
assert.deepEqual(await drained('tenants:a'), ['1', '2', '3', 'deadline']);
assert.deepEqual(await drained('tiny:a'), ['1', '2']);

// Each bad row is reported once.
await insert(refused);
await assert.rejects(drained('jobs:a'), /for jobs:a: .*run_at/);
await insert(outboxRow('nowhere:a', 'lost'));
await assert.rejects(server.forwardOutbox(), /for nowhere:a: .*Add its namespace/);
await server.forwardOutbox();

// Nothing passes a reset.
await insert(refused, ...grouped());
await server.reset();
assert.deepEqual(await drained('tenants:a'), []);

await server.restart();
// This saves the wait for the lease of the killed process.
await db.query('UPDATE wrs_outbox_lease SET expires = now()');
await insert(outboxRow('jobs:a', 'after'));
assert.deepEqual(await drained('jobs:a'), ['after']);
await server.stop();
assert.deepEqual((await db.query('SELECT expires <= now() AS released FROM wrs_outbox_lease')).rows, [{ released: true }]);

await db.query(`DELETE FROM wrs_outbox; UPDATE wrs_outbox_lease SET holder = 'other/process'`);
await insert(outboxRow('jobs:a', 'of the owner'));
server = await startServer({ config, outbox });
await assert.rejects(server.forwardOutbox(), /belongs to another wrs/);
await db.query('DROP TABLE wrs_outbox');
await assert.rejects(server.forwardOutbox(), /wrs_outbox/);
await Promise.all([server.stop(), db.end()]);
