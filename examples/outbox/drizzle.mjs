import { drizzle } from 'drizzle-orm/node-postgres';
import { bigint, jsonb, pgSchema, text } from 'drizzle-orm/pg-core';
import { outboxCancelGroup, outboxRow } from 'wrs-client/backend';

// Keep this table out of the schema files that drizzle-kit reads.
const outbox = pgSchema('wrs').table('outbox', {
  id: bigint({ mode: 'bigint' }).generatedAlwaysAsIdentity(),
  channel: text().notNull(),
  data: text().notNull(),
  options: jsonb(),
});

const rows = [
  outboxRow('room:order-7', { status: 'accepted' }, { name: 'status' }),
  outboxCancelGroup('jobs:deadline', 'order-7'),
  outboxRow('jobs:deadline', { order: 7 }, { group: 'order-7', delay: '30m' }),
];

const db = drizzle(process.env.DATABASE_URL);
await db.transaction(async (tx) => {
  await tx.insert(outbox).values(rows.map(([channel, data, options]) => ({ channel, data, options })));
});
await db.$client.end();
