// What is particular to the worker in Node.js. tests/interop/test_workers.py has the misbehaving handlers that all workers must survive.

import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { once } from 'node:events';
import { after, before, describe, mock, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay, Release } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, runScript, unique, until, working } from './helpers.mjs';

const warn = mock.method(console, 'warn', () => {});
const warnings = (text) =>
  warn.mock.calls.map((call) => call.arguments.join(' ')).filter((line) => line.includes(text));
const aborted = async (signal) => signal.aborted || once(signal, 'abort');

describe('with a server', { concurrency: true, timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  async function openQueue(settings, ...tasks) {
    const { relay } = server;
    const name = unique('jobs');
    await relay.request('PUT', `/channels/${name}`, { queue: { backoff: '10ms', ...settings } });
    await Promise.all(tasks.map((data) => relay.publish(name, data)));
    const get = async (path = '') => (await relay.request('GET', `/channels/${name}${path}`)).data;
    const emptied = () => until(() => get().then(({ ready, delayed, leased }) => ready + delayed + leased), 0);
    return { name, get, drain: (handler, options) => working(relay, name, handler, options, emptied) };
  }
  const script = (body) =>
    runScript(`
    import { setTimeout as sleep } from 'node:timers/promises';
    import { Relay } from 'wrs-client/backend';
    const [relay, stop] = [new Relay('${server.url}', '${server.apiToken}'), new AbortController()];
    ${body}`);
  const ends = async (channel) =>
    (await server.relay.history(channel)).map((event) => event.json().end).filter(Boolean);

  for (const concurrency of [1, 3]) {
    test(`each task starts in the context of the caller of work, ${concurrency} at a time`, async () => {
      const [{ drain }, storage, seen] = [await openQueue({}, ...'abcdef'), new AsyncLocalStorage(), []];
      await storage.run('caller', () =>
        drain(
          async ({ data }) => {
            seen.push(storage.getStore());
            storage.enterWith(data);
            await null;
            storage.enterWith(`later ${data}`);
          },
          { concurrency },
        ),
      );
      assert.deepEqual(seen, Array(6).fill('caller'));
    });
  }

  test('a stream stays open after a time limit, and fails with the last attempt', async () => {
    const [{ get, drain }, channel, reasons] = [await openQueue({ attempts: 2 }, 'task'), unique('stream'), []];
    await drain(
      (task) =>
        server.relay.stream(
          channel,
          async ({ signal }) => {
            await aborted(signal);
            reasons.push(signal.reason.name);
            if (task.attempt === 2) throw new Release();
          },
          { task },
        ),
      { timeLimit: 3 },
    );
    assert.deepEqual([reasons, await ends(channel)], [['TimeoutError', 'TimeoutError'], ['failed']]);
    assert.deepEqual(
      (await get('/dead')).map(({ error }) => error),
      ['The handler exceeded its time limit of 3 seconds'],
    );
  });

  test('a stream stays open after a stop timeout, even in the last attempt', async () => {
    const [{ name, get }, channel, stop] = [
      await openQueue({ attempts: 1 }, 'task'),
      unique('stream'),
      new AbortController(),
    ];
    await server.relay.work(
      name,
      (task) =>
        server.relay.stream(
          channel,
          ({ signal }) => {
            stop.abort();
            return aborted(signal);
          },
          { task },
        ),
      { stop: stop.signal, stopTimeout: 0 },
    );
    const tasks = await get('/tasks?state=ready');
    assert.deepEqual(
      [tasks.map(({ attempts }) => attempts), (await server.relay.history(channel)).isClosed],
      [[0], false],
    );
  });

  test('a limit can be longer than the timers of Node.js allow', async () => {
    const { name } = await openQueue({}, 'task');
    const { stdout, stderr } = await script(`await relay.work('${name}', async ({ cancelled }) => {
      stop.abort();
      await sleep(1500);
      console.log(cancelled.aborted);
    }, { lease: 3600, timeLimit: 1e7, stopTimeout: Infinity, stop: stop.signal });`);
    assert.deepEqual([stdout, stderr], ['false\n', '']);
  });

  test('a stuck handler keeps its lease after work has rejected, and lets the process exit', async () => {
    const { name, get } = await openQueue({}, 'task');
    const { stdout } = await script(`
      await relay.work('${name}', () => new Promise(() => {}), { lease: 60, timeLimit: 0.1 }).catch(({ message }) => console.log(message));
      const deadline = async () => (await relay.request('GET', '/channels/${name}/tasks?state=leased')).data[0].deadline;
      for (const first = await deadline(); await deadline() === first;) await sleep(200);`);
    assert.match(stdout, /is stuck: it still runs 10 seconds after its time limit/);
    assert.equal((await get()).leased, 1);
  });

  for (const [title, setup, wanted] of [
    ['a stuck handler ends a process that catches the error', '', [1, true]],
    [
      'a stuck handler does not end a program with its own signal handler',
      "process.on('SIGTERM', () => {});",
      [0, false],
    ],
  ]) {
    test(title, async () => {
      const { name } = await openQueue({}, 'task');
      const { code = 0, stderr } = await script(`${setup}
        await relay.work('${name}', () => new Promise(() => {}), { lease: 60, timeLimit: 0.1 }).catch(() => {});
        await sleep(12000);`).catch((error) => error);
      assert.deepEqual([code, stderr.includes('The process exits')], wanted);
    });
  }

  test('a cleanup after SIGTERM has time, and the forced exit is logged', async () => {
    const { name } = await openQueue({}, 'task');
    const { signal, stdout, stderr } = await script(`
      setInterval(() => {}, 1000);
      await relay.work('${name}', () => process.kill(process.pid, 'SIGTERM'));
      await sleep(4000);
      console.log('cleaned up');`).catch((error) => error);
    assert.deepEqual([signal, stdout], ['SIGTERM', 'cleaned up\n']);
    assert.match(stderr, /ended by SIGTERM, because it still runs 10 seconds after/);
  });

  test('a batch of handlers that compute keeps its leases', async () => {
    const { name, get } = await openQueue({}, ...Array(16).fill('task'));
    const { stdout } = await script(`
      const cancelled = [];
      await relay.work('${name}', async (task) => {
        await null;
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 500);
        await sleep(100);
        if (cancelled.push(task.cancelled.aborted) === 16) stop.abort();
      }, { concurrency: 16, lease: 6, stop: stop.signal });
      console.log(cancelled.includes(true));`);
    assert.deepEqual(
      [stdout, await get().then(({ ready, delayed, leased }) => ready + delayed + leased)],
      ['false\n', 0],
    );
  });
});

/** A client whose requests go to `respond`, which returns a status or a body. `log` has the route and the body of each. */
function scripted(respond, urls = 'http://wrs.invalid') {
  const log = [];
  const fetch = async (request) => {
    const entry = {
      route: request.method === 'GET' ? 'GET' : request.url.split('/leases')[1] || 'leases',
      ...JSON.parse((await request.text()) || '{}'),
    };
    // Whether a stopping worker asks to end its wait depends on timing.
    if (entry.acks?.length === 0) return Response.json({ data: [], acks: [] });
    log.push(entry);
    await sleep(1);
    const result = await respond(entry);
    const headers = { 'Content-Type': 'application/problem+json' };
    if (typeof result === 'number') return Response.json({ message: 'No.' }, { status: result, headers });
    return Response.json({
      message: 'Success: done.',
      data: [],
      acks: entry.acks?.map(() => ({ type: 'ok' })),
      ...result,
    });
  };
  return { relay: new Relay(urls, 'token', { fetch }), log };
}

const leased = (cursor, fields) => ({ cursor, lease: cursor, attempt: 1, type: 'text', data: '', ...fields });

test('tasks start although other code keeps the event loop busy', { timeout: 2 * PATIENCE_MS }, async (t) => {
  let immediate;
  const compute = () => {
    immediate = setImmediate(compute);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60);
  };
  compute();
  t.after(() => clearImmediate(immediate));
  const [batches, started] = [[[leased('a'), leased('b')]], []];
  const { relay } = scripted(() => ({ data: batches.shift() ?? [] }));
  await working(
    relay,
    'jobs:a',
    ({ cursor }) => started.push(cursor),
    { concurrency: 2, lease: 3600 },
    () => until(() => started, ['a', 'b']),
  );
});

describe('the length of leases', { timeout: PATIENCE_MS }, () => {
  const settings = { data: { queue: { lease: 600_000 } } };
  for (const [title, options, responses, wanted] of [
    ["is the queue's", {}, [settings], ['GET', '600000ms 2s', '600000ms 2s']],
    ["is the program's own", { lease: 5 }, [], ['5000ms 2s', '5000ms 2s']],
    [
      'is read once the first request has created the queue',
      {},
      [404, settings],
      ['GET', '30000ms', 'GET', '600000ms 2s'],
    ],
    ['is read from the next node', {}, [503, settings], ['GET', 'GET', '600000ms 2s', '600000ms 2s']],
    ['is read after an outage', {}, [503, 503, settings], ['GET', 'GET', '30000ms', 'GET', '600000ms 2s']],
    ['is 30 seconds, with a warning, if the token cannot read it', {}, [403], ['GET', '30000ms 2s', '30000ms 2s']],
  ]) {
    test(title, async () => {
      const [queue, stop, script] = [unique('jobs'), new AbortController(), [...responses]];
      let polls = 0;
      const { relay, log } = scripted(
        ({ route }) => (route === 'GET' ? script.shift() : void (++polls === 2 && stop.abort())),
        ['http://a.invalid', 'http://b.invalid'],
      );
      await relay.work(queue, assert.fail, { ...options, stop: stop.signal });
      assert.deepEqual(
        log.map((entry) => (entry.route === 'GET' ? 'GET' : `${entry.for} ${entry.wait ?? ''}`.trim())),
        wanted,
      );
      assert.equal(warnings(queue).length, Number(responses[0] === 403));
    });
  }
});

describe('tasks whose leases were lost', { timeout: PATIENCE_MS }, () => {
  const suspect = (cursor) => leased(cursor, { attempt: 3, leaseLost: true });

  test('run together in their second attempt, like tasks that have failed', async () => {
    const batches = [
      [
        leased('a', { attempt: 2, leaseLost: true }),
        leased('b', { attempt: 2, leaseLost: true }),
        leased('c', { attempt: 3 }),
        leased('d', { attempt: 3 }),
      ],
    ];
    const [{ relay }, started] = [scripted(({ limit }) => (limit && { data: batches.shift() ?? [] }) || {}), []];
    const allStarted = () => until(() => started, [...'abcd']);
    await working(
      relay,
      'jobs:a',
      ({ cursor }) => started.push(cursor) && allStarted(),
      { concurrency: 4, lease: 3600 },
      allStarted,
    );
  });

  test('run one at a time in a process, once no request could lose another, and then let other tasks run', async () => {
    const [events, stop, options] = [[], new AbortController(), { concurrency: 3, lease: 3600 }];
    const batches = [[suspect('a'), suspect('b')], [], [suspect('d'), leased('fresh')]];
    const respond =
      (lease) =>
      async ({ route, limit, wait, delay }) => {
        if (route.endsWith('/release')) {
          await sleep(50).then(() => events.push(`${route} ${parseInt(delay, 10) >= 1000}`));
        }
        return limit ? { data: await lease(wait) } : {};
      };
    const first = scripted(respond((wait) => events.push(`poll ${wait}`) && (batches.shift() ?? [])));
    // The poll of another worker is open when the first suspect arrives.
    const late = [[suspect('c')]];
    const second = scripted(
      respond(() => until(() => events.includes('/b/release true'), true).then(() => late.shift() ?? [])),
    );
    const handle = async ({ cursor }) => {
      events.push(`start ${cursor}`);
      await until(() => events.includes('start fresh') && events.includes('/d/release true'), true);
      stop.abort();
    };
    await Promise.all(
      [second, first].map(({ relay }) => relay.work('jobs:a', handle, { ...options, stop: stop.signal })),
    );
    assert.deepEqual(events.slice(0, 6), [
      'poll 2s',
      '/b/release true',
      '/c/release true',
      'start a',
      'poll undefined',
      'poll undefined',
    ]);
    assert.deepEqual(
      events.filter((event) => event.startsWith('start')),
      ['start a', 'start fresh'],
    );
  });
});
