// The application of outbox.py: `node outbox_client.mjs wrs|centrifugo|pgboss[-batch] DATABASE_URL SERVER_URL`.
//
// It takes commands like client.mjs. `prepare` comes before each measurement, and `arrived` after it. A measurement replies with the `count`
// of rows that it has inserted, and `arrived` with the count that the stack has published or completed.
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';
import pg from 'pg';

const NOTE = 'x'.repeat(178);
const CHANNELS = 1000;
const CONCURRENCY = 16;
const POLL_MS = 20;
const PROBE_CHANNEL = 'rows:0';
// Without a backlog, probes are cheap and vary more.
const PROBES = { idle: 50, behindRows: 3 };
const PROBE_INTERVAL_MS = 20;

const [libraryName, variant] = process.argv[2].split('-');
const [connectionString, url] = process.argv.slice(3);
const token = process.env.WRS_API_TOKEN;
const seconds = () => performance.now() / 1000;
const channelOf = (id) => `rows:${id % CHANNELS}`;

async function connect() {
  const client = new pg.Client({ connectionString });
  await client.connect();
  return client;
}

/** Sends the commands, and waits for the reply to the last one. Resolves to a function that waits for the next message. */
async function openSocket(path, commands, isSubscribed) {
  const socket = new WebSocket(url.replace('http', 'ws') + path);
  await once(socket, 'open');
  const subscribed = new Promise((resolve) => socket.addEventListener('message', ({ data }) => isSubscribed(data) && resolve()));
  for (const command of commands) socket.send(JSON.stringify(command));
  await subscribed;
  return () => new Promise((resolve) => (socket.onmessage = ({ data }) => data.includes(NOTE) && resolve()));
}

async function openWrs() {
  const { Relay, outboxRow } = await import(pathToFileURL(`${process.env.WRS_CLIENTS}/js/backend/index.js`));
  const relay = new Relay(url, token);
  const add = (client, channel, data) => client.query('INSERT INTO wrs_outbox (channel, data, options) VALUES ($1, $2, $3)', outboxRow(channel, data));
  return {
    table: 'wrs_outbox',
    newestFirst: 'lane DESC, id DESC',
    add,
    addAll: (client, channels, data) => client.query('INSERT INTO wrs_outbox (channel, data) SELECT unnest($1::text[]), $2', [channels, JSON.stringify(data)]),
    async position(channel) {
      const { data } = await relay.request('GET', `/channels/${channel}/messages?since=-1&wait=0`);
      return Number(data[0]?.cursor.split('-').at(-1) ?? 0);
    },
    subscribe: (channel) => openSocket(`/connect?auth=${token}`, [{ op: 'subscribe', channel }], (frame) => frame.includes('"open"')),
    createQueue: (queue) => relay.request('PUT', `/channels/jobs:${queue}`, {}),
    addJob: (client, queue, data) => add(client, `jobs:${queue}`, data),
    startWorker(queue, handler) {
      const stop = new AbortController();
      const stopped = relay.work(`jobs:${queue}`, (task) => handler(task.json()), { concurrency: CONCURRENCY, stop: stop.signal });
      return () => {
        stop.abort();
        return stopped;
      };
    },
    completed: async (queue) => (await relay.request('GET', `/channels/jobs:${queue}`)).data.totals.succeeded,
  };
}

function openCentrifugo() {
  // wrs gives every row a key, without which a crash would repeat it.
  const payload = (channel, data) => Buffer.from(JSON.stringify({ channel, data, idempotency_key: crypto.randomUUID() }));
  const insert = 'INSERT INTO centrifugo_outbox (method, payload, partition)';
  return {
    table: 'centrifugo_outbox',
    newestFirst: 'id DESC',
    add: (client, channel, data) => client.query(`${insert} VALUES ('publish', $1, 0)`, [payload(channel, data)]),
    addAll: (client, channels, data) => client.query(`${insert} SELECT 'publish', unnest($1::bytea[]), 0`, [channels.map((each) => payload(each, data))]),
    async position(channel) {
      const response = await fetch(`${url}/api/history`, { method: 'POST', headers: { 'X-API-Key': token }, body: JSON.stringify({ channel }) });
      return (await response.json()).result.offset ?? 0;
    },
    subscribe: (channel) => openSocket('/connection/websocket', [{ id: 1, connect: {} }, { id: 2, subscribe: { channel } }], (frame) => frame.includes('"subscribe"')),
  };
}

/** By default, 16 workers take one job each, and notifications wake them. `batch` is its cheapest setup: one worker polls for 16 jobs. */
async function openPgBoss() {
  const { PgBoss } = await import('pg-boss');
  const isBatch = variant === 'batch';
  const boss = new PgBoss({ connectionString, max: CONCURRENCY, useListenNotify: !isBatch, supervise: false, schedule: false });
  await boss.start();
  const options = { [isBatch ? 'batchSize' : 'localConcurrency']: CONCURRENCY, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 };
  return {
    table: 'pgboss.job',
    createQueue: (queue) => boss.createQueue(queue, { notify: !isBatch }),
    addJob: (client, queue, data) => boss.send(queue, data, { db: { executeSql: (text, values) => client.query(text, values) } }),
    async startWorker(queue, handler) {
      await boss.work(queue, options, async (jobs) => jobs.forEach(({ data }) => handler(data)));
      return () => boss.offWork(queue, { wait: true });
    },
    completed: async (queue) => Number((await main.query("SELECT count(*) FROM pgboss.job WHERE name = $1 AND state = 'completed'", [queue])).rows[0].count),
  };
}

const library = await { wrs: openWrs, centrifugo: openCentrifugo, pgboss: openPgBoss }[libraryName]();
const [main, ...writers] = await Promise.all(Array.from({ length: 1 + CONCURRENCY }, connect));
let countArrived;
let total;
let nextProbe;

async function published() {
  let [id, sum] = [0, 0];
  await Promise.all(Array.from({ length: CONCURRENCY }, async () => {
    while (id < CHANNELS) {
      const position = await library.position(channelOf(id++));
      sum += position;
    }
  }));
  return sum;
}

/** Leaves the transaction open. */
async function insertBacklog(count, channels = channelOf) {
  await main.query('BEGIN');
  if (count) await library.addAll(main, Array.from({ length: count }, (_, id) => channels(id)), { id: count, note: NOTE });
}

function insertEach(count, insert) {
  let id = 0;
  return Promise.all(writers.map(async (client) => {
    while (id < count) {
      const own = id++;
      await client.query('BEGIN');
      await insert(client, { id: own, note: NOTE });
      await client.query('COMMIT');
    }
  }));
}

/** The order is that of an index, so that a poll does not read the deleted rows. */
async function untilEmpty() {
  while ((await main.query(`SELECT FROM ${library.table} ORDER BY ${library.newestFirst} LIMIT 1`)).rowCount) await sleep(POLL_MS);
}

async function timed(count, action) {
  const start = seconds();
  await action();
  const elapsed = seconds() - start;
  await main.query(`VACUUM ${library.table}`);
  return { count, seconds: elapsed };
}

const commands = {
  async prepare({ queue, count, isBacklog, isQueue }) {
    if (isQueue) await library.createQueue(queue);
    // The first count also keeps the creation of the channels out of the measurements.
    const before = isQueue ? 0 : (total ??= await published());
    countArrived = async () => (isQueue ? library.completed(queue) : (total = await published()) - before);
    if (isBacklog) await insertBacklog(count);
  },
  arrived: async () => ({ count: await countArrived() }),
  backlog: ({ count }) => timed(count, () => main.query('COMMIT').then(untilEmpty)),
  stream: ({ count }) => timed(count, () => insertEach(count, (client, data) => library.add(client, channelOf(data.id), data)).then(untilEmpty)),
  jobs: ({ queue, count }) => timed(count, async () => {
    const [ids, finished] = [new Set(), Promise.withResolvers()];
    const stop = await library.startWorker(queue, ({ id }) => void (ids.add(id).size === count && finished.resolve()));
    await insertEach(count, (client, data) => library.addJob(client, queue, data));
    await finished.promise;
    await stop();
  }),
  async latency({ count }) {
    nextProbe ??= await library.subscribe(PROBE_CHANNEL);
    const [probes, waits] = [count ? PROBES.behindRows : PROBES.idle, []];
    const reply = await timed(probes * (count + 1), async () => {
      for (let id = 0; id < probes; id += 1) {
        await insertBacklog(count, (each) => channelOf(1 + (each % (CHANNELS - 1))));
        await library.add(main, PROBE_CHANNEL, { id, note: NOTE });
        // The random part keeps the probes from falling into step with a poll.
        await sleep(PROBE_INTERVAL_MS * (0.5 + Math.random()));
        const start = seconds();
        await Promise.all([nextProbe().then(() => waits.push(seconds() - start)), main.query('COMMIT')]);
        await untilEmpty();
      }
    });
    return { ...reply, waits };
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  const before = process.cpuUsage();
  const reply = await commands[command.do](command);
  const { user, system } = process.cpuUsage(before);
  console.log(JSON.stringify({ ...reply, cpu: (user + system) / 1e6 }));
}
process.exit();
