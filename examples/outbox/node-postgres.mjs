import pg from 'pg';
import { outboxCancelGroup, outboxRow } from 'wrs-client/backend';

const rows = [
  outboxRow('room:order-7', { status: 'accepted' }, { name: 'status' }),
  outboxCancelGroup('jobs:deadline', 'order-7'),
  outboxRow('jobs:deadline', { order: 7 }, { group: 'order-7', delay: '30m' }),
];

const db = new pg.Client(process.env.DATABASE_URL);
await db.connect();
try {
  await db.query('BEGIN');
  for (const row of rows) await db.query('INSERT INTO wrs.outbox (channel, data, options) VALUES ($1, $2, $3)', row);
  await db.query('COMMIT');
} finally {
  await db.end();
}
