// shop.test.mjs
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { startServer } from 'wrs-client/testing';
import { finishOrder, placeOrder, transaction } from './shop.mjs';
import { expire, pay } from './worker.mjs';

test('each order has one outcome', async (t) => {
  const server = await startServer({ config: 'wrs.toml', outbox: process.env.DATABASE_URL });
  t.after(() => server.stop());
  await server.reset();
  const order = (item) => transaction((db) => placeOrder(db, 'ada', item));
  const [paid, cancelled, expired] = [await order('tea'), await order('tea'), await order('piano')];
  await transaction((db) => finishOrder(db, cancelled, 'cancelled'));

  await assert.rejects(server.drain('jobs:payments', pay), /does not respond/);
  assert.equal(await server.drain('jobs:deadlines', expire, { delayed: true }), 1);
  assert.equal(await server.drain('jobs:payments', pay, { delayed: true }), 0);

  const { rows } = await transaction((db) => db.query('SELECT status FROM orders WHERE id = ANY($1) ORDER BY id', [[paid.id, cancelled.id, expired.id]]));
  assert.deepEqual(rows.map((row) => row.status), ['paid', 'cancelled', 'expired']);
});
