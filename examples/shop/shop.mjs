// shop.mjs
import cookieSession from 'cookie-session';
import express from 'express';
import pg from 'pg';
import { outboxCancelGroup, outboxRow, segment, signToken } from 'wrs-client/backend';

export const RELAY_URLS = process.env.RELAY_URLS.split(',');
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
pool.on('error', console.error);
/** @param {string} user */
const channelOf = (user) => `user:${segment(user)}`;

const app = express();
app.use(express.static('static'), express.json());
app.use(cookieSession({ secret: process.env.SESSION_SECRET, sameSite: 'lax' }));
if (import.meta.main) app.listen(8000, '127.0.0.1').on('listening', () => console.log('The shop is open.'));

app.post('/api/login', (request, response) => {
  const name = String(request.body?.name ?? '');
  if (!/^\P{C}{1,16}$/u.test(name)) return response.sendStatus(400);
  request.session.user = name;
  response.json({});
});

app.post('/api/logout', (request, response) => {
  request.session = null;
  response.json({});
});

app.get('/api/token', ({ session: { user } }, response) => {
  if (!user) return response.json({ urls: RELAY_URLS, token: null });
  response.json({ urls: RELAY_URLS, token: signToken(process.env.WRS_JWT_SECRET, user), channel: channelOf(user) });
});

app.use('/api/orders', (request, response, next) => request.session.user ? next() : response.sendStatus(401));

app.get('/api/orders', async (request, response) => {
  const { rows } = await pool.query('SELECT * FROM orders WHERE customer = $1 ORDER BY id', [request.session.user]);
  response.json(rows);
});

/** @param {(db: pg.PoolClient) => Promise<any>} block */
export async function transaction(block) {
  const db = await pool.connect();
  try {
    await db.query('BEGIN');
    const result = await block(db);
    await db.query('COMMIT');
    db.release();
    return result;
  } catch (error) {
    db.release(true); // Closing the connection rolls back.
    throw error;
  }
}

/** @param {pg.PoolClient} db @param {unknown[][]} rows */
async function addToOutbox(db, rows) {
  for (const row of rows) await db.query('INSERT INTO wrs.outbox (channel, data, options) VALUES ($1, $2, $3)', row);
}

/** @param {pg.PoolClient} db @param {string} customer @param {string} item */
export async function placeOrder(db, customer, item) {
  const { rows: [order] } = await db.query('INSERT INTO orders (customer, item) VALUES ($1, $2) RETURNING *', [customer, item]);
  await addToOutbox(db, [
    outboxRow('jobs:payments', order, { group: order.id }),
    outboxRow('jobs:deadlines', order, { group: order.id, delay: '30m' }),
    outboxRow(channelOf(customer), 'changed'),
  ]);
  return order;
}

app.post('/api/orders', async (request, response) => {
  const item = request.body?.item;
  if (!['tea', 'piano'].includes(item)) return response.sendStatus(400);
  response.json(await transaction((db) => placeOrder(db, request.session.user, item)));
});

/** @param {pg.PoolClient} db @param {{ id: number, customer: string }} order @param {string} status */
export async function finishOrder(db, { id, customer }, status) {
  const update = "UPDATE orders SET status = $1 WHERE id = $2 AND customer = $3 AND status = 'unpaid'";
  if ((await db.query(update, [status, id, customer])).rowCount === 0) return false;
  await addToOutbox(db, [
    outboxCancelGroup('jobs:payments', id),
    outboxCancelGroup('jobs:deadlines', id),
    outboxRow(channelOf(customer), 'changed'),
  ]);
  return true;
}

app.post('/api/orders/:id/cancel', async (request, response) => {
  const order = { id: Number(request.params.id), customer: request.session.user };
  if (!/^\d+$/.test(request.params.id) || order.id >= 2 ** 31) return response.sendStatus(404);
  const isCancelled = await transaction((db) => finishOrder(db, order, 'cancelled'));
  response.status(isCancelled ? 200 : 409).json({});
});
