// Starts a server and a worker, adds four jobs for the user ada, and prints what she sees of them.
import { fork } from 'node:child_process';
import { connect } from 'wrs-client';
import { Relay, signToken } from 'wrs-client/backend';
import { readStream } from 'wrs-client/stream';
import { startServer } from 'wrs-client/testing';

/** @typedef {import('wrs-client/stream').StreamView<{ primes: number }, { percent: number }>} JobView */

const JOBS = {
  small: { limit: 20000 },
  crashing: { limit: 100000, crashAt: 60, crashes: 1 },
  invalid: { limit: 'many' },
  hopeless: { limit: 20000, crashAt: 1, crashes: 2 },
};

// With --relays, the start script runs the servers. Otherwise one temporary server has both the queues and the pages' connections.
const server = process.env.RELAYS_URL ? null : await startServer({ config: new URL('wrs.toml', import.meta.url) });
const backendUrl = server?.url ?? String(process.env.CLUSTER_URL);
const pageUrl = server?.url ?? String(process.env.RELAYS_URL);
const apiToken = server?.apiToken ?? process.env.WRS_AUTH_TOKEN;
const jwtSecret = server?.jwtSecret ?? String(process.env.WRS_JWT_SECRET);
const relay = new Relay(backendUrl, apiToken);

// In production, a process manager restarts the worker.
function startWorker() {
  const env = { ...process.env, RELAY_URL: backendUrl, RELAY_TOKEN: apiToken };
  return fork(new URL('worker.js', import.meta.url), { env }).on('exit', (_, signal) => {
    if (signal !== 'SIGKILL') return;
    console.log('The worker has crashed. Starting another one.');
    worker = startWorker();
  });
}
let worker = startWorker();

// A page would do this part, with a token from your backend.
const ada = connect(pageUrl, { token: signToken(jwtSecret, 'ada') });
/** @param {string} name @param {string} channel */
const watch = (name, channel) => new Promise((resolve) => {
  readStream(ada, channel, (/** @type {JobView} */ { status, progress, result, error }) => {
    if (status === 'streaming' && progress) console.log(`${name}: ${progress.percent} %`);
    if (['waiting', 'streaming', 'stalled'].includes(status)) return;
    console.log(status === 'done' ? `${name}: done, ${result?.primes} primes` : `${name}: ${status}. ${error ?? ''}`);
    resolve(status);
  });
});

await Promise.all(Object.entries(JOBS).map(async ([name, job]) => {
  const { cursor } = await relay.publish('jobs:primes', job, { user: 'ada' });
  await watch(name, `stream:ada:${cursor}`);
}));

ada.close();
worker.on('exit', () => server?.stop()).kill();
