import postgres from '@prisma/orm-postgres/runtime';
import { contractFromJson } from '@prisma/orm-postgres/static';
import { outboxCancelGroup, outboxRow } from 'wrs-client/backend';
import contract from './contract.json' with { type: 'json' };

const rows = [
  outboxRow('room:order-7', { status: 'accepted' }, { name: 'status' }),
  outboxCancelGroup('jobs:deadline', 'order-7'),
  outboxRow('jobs:deadline', { order: 7 }, { group: 'order-7', delay: '30m' }),
];

const db = postgres({ contract: contractFromJson(contract), url: process.env.DATABASE_URL });
await db.transaction(async (tx) => {
  // Unlike `create`, this does not read the rows back, which the role may not do.
  await tx.orm.wrs.Outbox.createAndCount(rows.map(([channel, data, options]) => ({ channel, data, options })));
});
await db.close();
