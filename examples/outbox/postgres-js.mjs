import postgres from 'postgres';
import { outboxCancelGroup, outboxRow } from 'wrs-client/backend';

const rows = [
  outboxRow('room:order-7', { status: 'accepted' }, { name: 'status' }),
  outboxCancelGroup('jobs:deadline', 'order-7'),
  outboxRow('jobs:deadline', { order: 7 }, { group: 'order-7', delay: '30m' }),
];

const sql = postgres(process.env.DATABASE_URL);
await sql.begin(async (tx) => {
  for (const [channel, data, options] of rows) await tx`INSERT INTO wrs.outbox ${tx({ channel, data, options })}`;
});
await sql.end();
