// The Node.js side of run.py: `node client.mjs wrs|bullmq[-keep] URL,...`. stacks.py describes the commands.
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';

const NOTE = 'x'.repeat(160);
const PICKUP_INTERVAL_MS = 10;
const WORKER_START_MS = 100;
// The fractions of its multiples are spread evenly, and never repeat.
const GOLDEN_RATIO = (1 + Math.sqrt(5)) / 2;

const [libraryName, variant] = process.argv[2].split('-');
const keepsJobs = variant === 'keep';

async function openWrs(urls) {
  const { Relay } = await import(pathToFileURL(`${process.env.WRS_CLIENTS}/js/backend/index.js`));
  const relay = new Relay(urls, process.env.WRS_API_TOKEN);
  return {
    prepare: (queue) => relay.request('PUT', `/channels/jobs:${queue}`, keepsJobs ? { queue: { keep: '1d' } } : {}),
    add: (queue, job) => relay.publish(`jobs:${queue}`, job),
    startWorker(queue, concurrency, handler) {
      const stop = new AbortController();
      const stopped = relay.work(`jobs:${queue}`, (task) => handler(task.json()), { concurrency, results: keepsJobs || undefined, stop: stop.signal });
      return () => {
        stop.abort();
        return stopped;
      };
    },
    async count(queue) {
      const { data } = await relay.request('GET', `/channels/jobs:${queue}`);
      return ['ready', 'delayed', 'blocked', 'leased', 'dead'].reduce((sum, state) => sum + (data[state] ?? NaN), 0);
    },
    newestResult: async (queue) => (await relay.request('GET', `/channels/jobs:${queue}/tasks?state=finished&limit=1`)).data[0]?.result,
  };
}

async function openBullMq([url]) {
  const { Queue, Worker } = await import('bullmq');
  const connection = { host: new URL(url).hostname, port: Number(new URL(url).port) };
  let producer;
  return {
    async prepare(queue) {
      await producer?.close();
      // Unlike wrs, BullMQ keeps jobs without a limit, so it spends nothing on expiring them.
      producer = new Queue(queue, { connection, defaultJobOptions: { removeOnComplete: !keepsJobs } });
      await producer.waitUntilReady();
    },
    add: (_, job) => producer.add('job', job),
    startWorker(queue, concurrency, handler) {
      const worker = new Worker(queue, ({ data }) => handler(data), { connection, concurrency });
      return () => worker.close();
    },
    count: () => producer.getJobCountByTypes('waiting', 'delayed', 'active', 'failed'),
    newestResult: async () => (await producer.getCompleted(0, 0))[0]?.returnvalue,
  };
}

const library = await { wrs: openWrs, bullmq: openBullMq }[libraryName](process.argv[3].split(','));
const seconds = () => performance.now() / 1000;

async function add({ queue, count, concurrency }) {
  const start = seconds();
  let id = 0;
  const caller = async () => {
    while (id < count) await library.add(queue, { id: id++, sent: 0, note: NOTE });
  };
  await Promise.all(Array.from({ length: concurrency }, caller));
  return { seconds: seconds() - start };
}

function work({ queue, count, concurrency, handlerMsMin, handlerMsMax }, onStart) {
  const start = seconds();
  const ids = new Set();
  let runs = 0;
  return new Promise((resolve) => {
    const stop = library.startWorker(queue, concurrency, async (job) => {
      onStart?.(job);
      if (handlerMsMax) await sleep(handlerMsMin + (handlerMsMax - handlerMsMin) * (job.id * GOLDEN_RATIO % 1));
      runs += 1;
      if (ids.add(job.id).size === count) {
        const elapsed = seconds() - start;
        resolve(stop().then(() => ({ seconds: elapsed, runs, distinct: ids.size })));
      }
      return keepsJobs ? { id: job.id, status: 'sent' } : undefined;
    });
  });
}

async function pickup(command) {
  const waits = [];
  const worked = work(command, ({ sent }) => waits.push(seconds() - sent));
  await sleep(WORKER_START_MS);
  for (let id = 0; id < command.count; id += 1) {
    await Promise.all([sleep(PICKUP_INTERVAL_MS), library.add(command.queue, { id, sent: seconds(), note: NOTE })]);
  }
  return { ...await worked, waits };
}

const left = async ({ queue }) => ({
  left: await library.count(queue),
  hasResult: keepsJobs ? (await library.newestResult(queue))?.status === 'sent' : undefined,
});

let prepared;
for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  if (prepared !== command.queue) await library.prepare(command.queue);
  prepared = command.queue;
  const before = process.cpuUsage();
  const reply = await { add, work, pickup, left }[command.do](command);
  const { user, system } = process.cpuUsage(before);
  console.log(JSON.stringify({ ...reply, cpu: (user + system) / 1e6 }));
}
process.exit();
