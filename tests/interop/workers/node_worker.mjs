// The Node.js worker of worker_trials.py, which describes the handler.
import { AsyncLocalStorage } from 'node:async_hooks';
import { existsSync, writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay } from '../../../clients/js/backend/index.js';

const { RELAY_URL, RELAY_TOKEN, QUEUE, CONCURRENCY, LEASE, TIME_LIMIT, STOP_TIMEOUT, HANDLER, RESULTS, GO } = process.env;
const given = Object.entries({ concurrency: CONCURRENCY, lease: LEASE, timeLimit: TIME_LIMIT, stopTimeout: STOP_TIMEOUT });
const options = Object.fromEntries(given.filter(([, value]) => value).map(([name, value]) => [name, Number(value)]));
if (RESULTS) options.results = true;
const context = new AsyncLocalStorage();

// A pipe can take a long line only in part.
const say = (line) => writeSync(1, `${line.slice(0, 200)}\n`);
const block = (milliseconds) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, milliseconds);

async function waitFor(path, signal) {
  while (!existsSync(path) && !signal?.aborted) await sleep(100);
}

function valueOf(text) {
  const cycle = [];
  cycle.push(cycle);
  return { set: new Set([1]), cycle, bytes: Buffer.from('1') }[text] ?? JSON.parse(text);
}

async function handle(task) {
  const data = String(task.data);
  // Only these handlers look at `task.cancelled`, because that changes what a return means.
  const cancelled = ['wait', 'leak', 'crash'].includes(data) ? task.cancelled : undefined;
  say(`start ${data} ${task.attempt}`);
  if (data === 'fail') throw new Error('no such user');
  if (data === 'leak') context.enterWith('leaked');
  if (data === 'check' && context.getStore() === 'caller') say('clean');
  if (data === 'spin') block(500);
  if (data === 'block') {
    while (!existsSync(GO)) block(100);
    // The worker now notices what has happened meanwhile.
    await sleep(300);
  }
  if (data === 'poison') {
    await waitFor(`${GO}.poison`);
    process.kill(process.pid, 'SIGKILL');
  }
  if (cancelled || data === 'hang') await waitFor(GO, cancelled);
  if (data === 'crash') throw new Error('the handler has crashed');
  say(`${cancelled?.aborted ? 'interrupted' : 'end'} ${data}`);
  return data.startsWith('return ') ? valueOf(data.slice('return '.length)) : undefined;
}

async function* generator(task) {
  yield handle(task);
}

const rest = { usable: [handle, options], missing: [options, handle], hidden: [(task) => generator(task), options] }[HANDLER];
try {
  await context.run('caller', () => new Relay(RELAY_URL, RELAY_TOKEN).work(QUEUE, ...rest));
} catch (error) {
  say('work has raised');
  throw error;
}
