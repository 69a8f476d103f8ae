// worker.mjs
import { Relay } from 'wrs-client/backend';
import { RELAY_URLS, finishOrder, transaction } from './shop.mjs';

/** Stands for your payment provider. @param {string} item @param {string} idempotencyKey */
async function charge(item, idempotencyKey) {
  if (item === 'piano') throw new Error('The provider does not respond.');
  console.log(`Charged for ${idempotencyKey}`);
}

/** @param {import('wrs-client/backend').Task} task */
export const pay = (task) => transaction(async (db) => {
  const order = task.json();
  // An error rolls back, so the order stays unpaid.
  if (await finishOrder(db, order, 'paid')) await charge(order.item, `order-${order.id}`);
});

/** @param {import('wrs-client/backend').Task} task */
export const expire = (task) => transaction((db) => finishOrder(db, task.json(), 'expired'));

if (import.meta.main) {
  const relay = new Relay(RELAY_URLS, process.env.WRS_AUTH_TOKEN);
  console.log('The worker has started.');
  await Promise.all([relay.work('jobs:payments', pay, { concurrency: 4 }), relay.work('jobs:deadlines', expire)]);
}
