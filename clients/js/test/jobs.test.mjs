// The requests of the npm package's worker, and the operations on queues. WRS_BIN is the server.

import assert from 'node:assert/strict';
import { after, before, describe, mock, test } from 'node:test';
import { WebSocket } from 'ws';
import { Nack, Relay } from '../backend/index.js';
import { connect } from '../src/index.js';
import { preferTransport } from '../src/preferred-transport.js';
import { startServer } from '../testing/index.js';
import { openGate } from '../../../tests/browser/gate.mjs';
import { PATIENCE_MS, unique, until, working } from './helpers.mjs';

globalThis.WebSocket = class extends WebSocket {
  constructor(url, protocols) {
    super(url, protocols);
    this.on('error', () => {});
  }
};
const warn = mock.method(console, 'warn', () => {});
const warnings = (text) =>
  warn.mock.calls.map((call) => call.arguments.join(' ')).filter((line) => line.includes(text));

/** A queue with `count` tasks, and a client whose requests are recorded. `intercept` gets each request and its body. */
async function openQueue(t, server, count, intercept = () => false) {
  const [name, gate, requests] = [unique('jobs'), await openGate({ origin: server.url }), []];
  t.after(gate.close);
  gate.intercept = (request) => {
    requests.push({ route: request.url.split('/').at(-1), ...JSON.parse(request.text || '{}') });
    // An idle worker stops sooner with a short poll.
    request.text = request.text.replace('"wait":"2s"', '"wait":"100ms"');
    return intercept(request, requests.at(-1));
  };
  await Promise.all(Array.from({ length: count }, (_, index) => server.relay.publish(name, index)));
  const relay = new Relay(gate.origin, server.apiToken);
  const get = async (path = '') => (await server.relay.request('GET', `/channels/${name}${path}`)).data;
  const emptied = () =>
    until(() => get().then(({ ready, delayed, blocked, leased }) => ready + delayed + blocked + leased), 0);
  const drain = (handler, concurrency) => working(relay, name, handler, { concurrency, lease: 3600 }, emptied);
  return {
    name,
    gate,
    relay,
    requests,
    get,
    emptied,
    drain,
    separateAcks: () => requests.filter(({ route }) => route === 'ack').length,
  };
}

/** Declares a test for each client that can publish with `replace`. */
function onPublishers(title, server, check) {
  for (const client of ['backend', 'websocket', 'http']) {
    test(`${title} (${client})`, async (t) => {
      const queue = await openQueue(t, server(), 0);
      if (client === 'backend') return check(queue, (data, options) => queue.relay.publish(queue.name, data, options));
      queue.gate.blocked[client === 'http' ? 'socket' : 'events'] = 'refuse';
      preferTransport(0);
      const { token } = await queue.relay.request('PUT', `/channels/${queue.name}`, {});
      const connection = connect(queue.gate.origin);
      await check(queue, (data, options) => connection.publish(queue.name, data, { ...options, token })).finally(() =>
        connection.close(),
      );
      assert.equal(queue.gate.seen.includes('posts'), client === 'http');
    });
  }
}

describe('jobs', { timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  test('one request acknowledges a task and leases the next, and after a stop it only acknowledges', async (t) => {
    const [{ name, relay, requests, get }, stop] = [await openQueue(t, server, 4), new AbortController()];
    await relay.work(name, ({ data }) => data === '2' && stop.abort(), { lease: 30, stop: stop.signal });
    assert.deepEqual(
      requests.map(({ acks, limit }) => [acks?.length, limit]),
      [
        [undefined, 1],
        [1, 1],
        [1, 1],
        [1, 0],
      ],
    );
    assert.deepEqual(await get().then(({ ready, leased }) => [ready, leased]), [1, 0]);
  });

  test('a worker can have more slots than one request serves', async (t) => {
    const [{ requests, drain, separateAcks }, seen] = [await openQueue(t, server, 1300), []];
    await drain(({ data }) => seen.push(data), 1100);
    assert.deepEqual([seen.length, new Set(seen).size, separateAcks()], [1300, 1300, 0]);
    assert.equal(Math.max(...requests.map(({ acks = [] }) => acks.length)), 250);
  });

  test('results beyond the bytes of a request go into the next', async (t) => {
    const [{ name, relay, requests, get, emptied, separateAcks }, padding, waiting] = [
      await openQueue(t, server, 9),
      'é'.repeat(6000),
      [],
    ];
    const endTogether = ({ cursor }) =>
      new Promise((resolve) => {
        if (waiting.push(() => resolve(cursor + padding)) === 9) for (const end of waiting) end();
      });
    await working(relay, name, endTogether, { concurrency: 9, lease: 3600, results: true }, emptied);
    assert.deepEqual([requests.flatMap(({ acks }) => acks?.length ?? []), separateAcks()], [[3, 3, 3], 0]);
    assert.equal(
      (await get('/tasks?state=finished')).filter(({ cursor, result }) => result === cursor + padding).length,
      9,
    );
  });

  test('a group advances while a poll is open', async (t) => {
    const polls = [];
    const { name, relay, emptied } = await openQueue(
      t,
      server,
      0,
      (request, { wait }) => wait && polls.push(request) > 1,
    );
    for (const data of 'abc') await relay.publish(name, data, { group: 'g' });
    const stop = new AbortController();
    const worker = relay.work(name, () => until(() => polls.length, 2), { concurrency: 2, stop: stop.signal });
    await emptied().finally(() => stop.abort());
    polls[1].cut();
    await worker;
    assert.equal(polls.length, 2);
  });

  const refused = { type: 'error', status: 503, code: 'storage-unavailable', message: 'No leader.' };
  for (const [title, fault] of Object.entries({
    'a lost response': (request) => request.deliver().then(request.cut),
    'a draining node': (request) => request.respond(503, { message: 'Shutting down.' }),
    'an access rule': (request) => request.respond(403, { message: 'No.' }),
    'a failed result': (request) => request.respond(200, { data: [], acks: [refused] }),
    'a missing result': (request) => request.respond(200, { data: [], acks: [] }),
  })) {
    test(`after ${title}, the ack takes its own route`, async (t) => {
      const { drain, separateAcks } = await openQueue(t, server, 1, (request, { acks }) => acks && fault(request));
      await drain(() => {});
      assert.equal(separateAcks(), 1);
    });
  }

  test('a signal that is first read after the cancel is aborted, also in a copy of the task', async (t) => {
    const [{ name, relay, requests }, stop] = [await openQueue(t, server, 1), new AbortController()];
    let copy;
    await relay.work(
      name,
      async (task) => {
        stop.abort();
        await relay.cancel(name, task.cursor);
        await until(() => warnings(task.cursor).length > 0, true);
        copy = { ...task };
      },
      { lease: 1, stop: stop.signal },
    );
    assert.deepEqual(
      [copy.cancelled.aborted, requests.some(({ acks, route }) => acks || route.endsWith('ack'))],
      [true, false],
    );
  });

  test('a paused queue leases nothing until it is resumed', async (t) => {
    const { name, relay, get, drain } = await openQueue(t, server, 0);
    await relay.pause(name);
    await relay.publish(name, 'task');
    assert.deepEqual(
      [(await get()).paused, (await relay.request('POST', `/channels/${name}/leases`)).data],
      [true, []],
    );
    await Promise.all([drain(() => {}), relay.resume(name)]);
  });

  test('a stack has the frames of each cause, within 4 KiB', async (t) => {
    const { name, relay, requests, get, drain } = await openQueue(t, server, 4);
    await relay.request('PATCH', `/channels/${name}`, { queue: { attempts: 1 } });
    const query = () => new RangeError('€'.repeat(5000));
    const cycle = new Error('cycle');
    cycle.cause = cycle;
    const thrown = [
      new Error('é'.repeat(5000), { cause: new AggregateError([query(), { code: 7 }]) }),
      cycle,
      new Nack('no'),
      'text',
    ];
    await drain((task) => {
      throw thrown[task.json()];
    });
    const stacks = (await get('/dead')).map(({ stack }) => stack);
    assert.deepEqual(
      stacks,
      requests.filter(({ route }) => route === 'nack').map(({ stack }) => stack),
    );
    assert.match(
      stacks[0],
      /^Error: é+\n +at .*Caused by: AggregateError.*Caused by: RangeError: €+\n +at query .*Caused by: \{ code: 7 \}$/s,
    );
    assert.deepEqual(stacks.slice(1), [cycle.stack, thrown[2].stack, undefined]);
  });

  test('a stack that is too large for the server does not lose its nack', async (t) => {
    const { get, drain } = await openQueue(
      t,
      server,
      1,
      (request, { stack }) => stack && request.respond(413, { message: 'Too large.' }),
    );
    await drain(() => {
      throw new Nack('no', { dead: true });
    });
    assert.deepEqual(
      (await get('/dead')).map(({ reason, stack }) => [reason, stack]),
      [['nack', undefined]],
    );
  });

  onPublishers(
    'a task replaces the waiting one',
    () => server,
    async ({ get }, publish) => {
      for (const data of 'abb') await publish(data, { group: '7', replace: true, key: data });
      await publish('c', { group: '7', replace: false });
      const tasks = async (state) => (await get(`/tasks?state=${state}`)).map(({ data }) => data);
      assert.deepEqual([await tasks('ready'), await tasks('blocked')], [['b'], ['c']]);
      await assert.rejects(publish('d', { replace: true }), { status: 400, isUncertain: false });
    },
  );
});
