// The Node.js worker of test_workers.py, which describes the handler.
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay } from '../../../clients/js/backend/index.js';

const { RELAY_URL, RELAY_TOKEN, QUEUE, CONCURRENCY, LEASE, HANDLER, GO } = process.env;
const options = { concurrency: Number(CONCURRENCY), lease: Number(LEASE) };

async function handle({ data, attempt, cancelled }) {
  console.log(`start ${data} ${attempt}`);
  if (data === 'fail') throw new Error('no such user');
  while (String(data).startsWith('wait') && !existsSync(GO) && !cancelled.aborted) await sleep(50);
  console.log(`${cancelled.aborted ? 'interrupted' : 'end'} ${data}`);
}

async function* generator(task) {
  yield handle(task);
}

const rest = { usable: [handle, options], missing: [options, handle], hidden: [(task) => generator(task), options] }[HANDLER];
await new Relay(RELAY_URL, RELAY_TOKEN).work(QUEUE, ...rest);
