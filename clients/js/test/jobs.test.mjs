// The requests of the npm package's worker, and the operations on queues. WRS_BIN is the server.

import assert from 'node:assert/strict';
import { after, before, describe, mock, test } from 'node:test';
import { Nack, Relay, Release } from '../backend/index.js';
import { connect } from '../src/index.js';
import { preferTransport } from '../src/preferred-transport.js';
import { startServer } from '../testing/index.js';
import { openGate } from '../../../tests/browser/gate.mjs';
import { PATIENCE_MS, unique, until, working } from './helpers.mjs';

const warn = mock.method(console, 'warn', () => {});
const warnings = (text) =>
  warn.mock.calls.map((call) => call.arguments.join(' ')).filter((line) => line.includes(text));

/** A queue with `count` tasks, and a client whose requests are recorded. `intercept` gets each request and its body. */
async function openQueue(t, server, count, intercept = () => false) {
  const [name, gate, requests] = [unique('jobs'), await openGate({ origin: server.url }), []];
  t.after(gate.close);
  gate.intercept = (request) => {
    // Whether a stopping worker asks to end its wait depends on timing.
    if (request.text.includes('"acks":[]')) return undefined;
    requests.push({ route: request.url.split('/').at(-1), ...JSON.parse(request.text || '{}') });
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
function onPublishers(title, server, check, clients = ['backend', 'websocket', 'http']) {
  for (const client of clients) {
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

  const inDays = (days) => new Date(Date.now() + days * 86400_000);
  const assertNear = (time, wanted) => assert.ok(Math.abs(time - wanted) < 20_000, `${time - wanted} ms off`);

  onPublishers(
    'a timer is set, moved and cancelled by its group',
    () => server,
    async ({ name, relay, get }, publish) => {
      const dues = async () => (await get('/tasks?state=delayed')).map(({ due }) => due);
      const [first, second] = [inDays(2), inDays(365)];
      await publish('a', { at: first, group: '7', replace: true });
      assert.deepEqual(await dues(), [first.getTime()]);
      const withOffset = new Date(second.getTime() + 7200_000).toISOString().replace('Z', '+02:00');
      await publish('b', { at: withOffset, group: '7', replace: true });
      assert.deepEqual(await dues(), [second.getTime()]);
      await publish('past', { at: new Date('2020-01-01'), group: 'other' });
      await publish('now', { at: null });
      assert.deepEqual([await relay.cancelGroup(name, 7), await dues(), (await get()).ready], [1, [], 2]);
    },
  );

  onPublishers(
    'an invalid time adds no task',
    () => server,
    async ({ get }, publish) => {
      await publish('valid');
      for (const at of [new Date(NaN), '2027-03-01T09:00:00', '2027-02-30T09:00:00Z', '', 0, Date.now(), inDays(367)]) {
        await assert.rejects(publish('a', { at }), (error) => !error.isUncertain, String(at));
      }
      assert.deepEqual(await get().then(({ ready, delayed }) => [ready, delayed]), [1, 0]);
    },
  );

  onPublishers(
    'a full group holds up no other',
    () => server,
    async ({ name, relay, get }, publish) => {
      await relay.request('PUT', `/channels/${name}`, {});
      await relay.request('PATCH', `/channels/${name}`, { queue: { groupSize: 2 } });
      const full = Promise.allSettled([...'abcde'].map((data) => publish(data, { group: 'full' })));
      await Promise.all(['x', 'y'].map((data) => publish(data, { group: data })));
      await publish('z', { group: 'z' });
      assert.deepEqual(await get().then(({ ready, blocked }) => [ready, blocked]), [4, 1]);
      await relay.request('PATCH', `/channels/${name}`, { queue: { groupSize: -1 } });
      // The backend retries, and `connect` rejects at once.
      const codes = (await full).map(({ reason }) => reason?.code ?? 'added').join();
      assert.match(codes, /^added,added(,added){3}$|^added,added(,group-full){3}$/);
    },
  );

  test('connect refuses the tasks of a full group together, but not one that replaces', async (t) => {
    const { name, gate, relay, requests } = await openQueue(t, server, 0);
    const { token } = await relay.request('PUT', `/channels/${name}`, { queue: { groupSize: 1 } });
    preferTransport(0);
    const connection = connect(gate.origin);
    t.after(() => connection.close());
    const publish = (replace) => connection.publish(name, 'task', { group: 'full', replace, token });
    await publish(true);
    const refused = Array.from({ length: 200 }, () => assert.rejects(publish(), { code: 'group-full', status: 429 }));
    await Promise.all([...refused, publish(true)]);
    assert.ok(requests.length < 250, `${requests.length} requests`);
  });

  for (const bytes of [10, 3000]) {
    test(`the tasks of a full group are added once and in order, with ${bytes} bytes each`, async (t) => {
      let losses = 2;
      const lose = (request) =>
        request.url.startsWith('/messages') && losses-- > 0 && request.deliver().then(request.cut);
      const { name, relay, drain } = await openQueue(t, server, 0, lose);
      await relay.request('PUT', `/channels/${name}`, { queue: { groupSize: 10 } });
      const add = (group, index) => relay.publish(name, { index, padding: 'x'.repeat(bytes) }, { group });
      const added = Array.from({ length: 20 }, (_, index) => add('full', index));
      await add('other', 0);
      added.push(add('full', 20));
      await add('other', 1);
      const seen = { full: [], other: [] };
      const handler = (task) => seen[task.group].push(task.json().index);
      await working(relay, name, handler, {}, () => Promise.all(added));
      await drain(handler);
      assert.deepEqual(seen, { full: [...added.keys()], other: [0, 1] });
    });
  }

  test('a group that stays full fails only its own tasks', async (t) => {
    const { name } = await openQueue(t, server, 0);
    const relay = new Relay(server.url, server.apiToken, { retryFor: 0 });
    await relay.request('PUT', `/channels/${name}`, { queue: { groupSize: 1 } });
    const results = await Promise.allSettled(
      [...'aaab'].map((group) => relay.publish(name, 'x'.repeat(9000), { group })),
    );
    assert.deepEqual(
      results.map(({ reason }) => reason && [reason.status, reason.code, reason.isUncertain]),
      [undefined, [429, 'group-full', false], [429, 'group-full', false], undefined],
    );
  });

  test('cancelGroup leaves running tasks and other groups, and needs a group', async (t) => {
    const { name, relay, get } = await openQueue(t, server, 0);
    for (const group of ['a+b', 'a+b', 'a+b', 'c']) await relay.publish(name, 'task', { group });
    await relay.request('POST', `/channels/${name}/leases`);
    await assert.rejects(relay.cancelGroup(name), TypeError);
    await assert.rejects(relay.cancelGroup(name, ''), { status: 400 });
    assert.equal(await relay.cancelGroup(name, 'a+b'), 2);
    assert.equal(await relay.cancelGroup('unused:queue', 'a+b'), 0);
    assert.deepEqual(await get().then(({ ready, blocked, leased }) => [ready, blocked, leased]), [1, 0, 1]);
  });

  test('a pause can have a duration', async (t) => {
    const { name, relay, get } = await openQueue(t, server, 0);
    await relay.pause(name, 600);
    assertNear((await get()).pausedUntil, Date.now() + 600_000);
    await relay.resume(name);
    for (const seconds of [inDays(1), '30', NaN]) await assert.rejects(relay.pause(name, seconds), TypeError);
    await assert.rejects(relay.pause(name, 0), { status: 400 });
    assert.equal((await get()).paused, false);
  });

  /** Runs a task whose handler throws `errors`, one in each run. Returns the task, whether its queue is paused, and the log. */
  async function throwing(t, errors, intercept) {
    const [{ name, relay, get }, stop] = [await openQueue(t, server, 0, intercept), new AbortController()];
    const { cursor } = await relay.publish(name, 'task');
    const handler = () => {
      if (errors.length === 1) stop.abort();
      throw errors.shift();
    };
    await relay.work(name, handler, { lease: 3600, stop: stop.signal });
    return { ...(await get(`/tasks/${cursor}`)), paused: (await get()).paused, log: warnings(cursor).join('\n') };
  }

  test('a release and a nack take a time, and a release can pause the queue', async (t) => {
    const at = inDays(40);
    for (const [error, wanted] of [
      [new Release({ at }), [0, false]],
      [new Nack('busy', { at }), [1, false]],
      [new Release({ at, pause: true }), [0, true]],
      [new Release({ delay: String(40 * 86400), pause: true }), [0, true]],
    ]) {
      const { due, attempts, paused, log } = await throwing(t, [error]);
      assertNear(due, at);
      assert.deepEqual([attempts, paused, log], [...wanted, '']);
    }
    for (const options of [{ at: new Date(NaN) }, { at, delay: 0 }]) {
      assert.throws(() => new Release(options), TypeError);
      assert.throws(() => new Nack('busy', options), TypeError);
    }
  });

  test('a pause of no length is a plain release, and one without a time is a failure', async (t) => {
    for (const options of [{ delay: '0' }, { at: new Date('2020-01-01') }]) {
      const { state, attempts, paused } = await throwing(t, [new Release({ ...options, pause: true })]);
      assert.deepEqual([state, attempts, paused], ['ready', 0, false]);
    }
    const { attempts, paused, log } = await throwing(t, [new Release({ delay: null, pause: true })]);
    assert.deepEqual([attempts, paused], [1, false]);
    assert.match(log, /needs a delay or at/);
  });

  const refusing = (status, isRefused) => (request, body) =>
    isRefused(body) && request.respond(status, { message: 'No.' });
  test('a worker that may not pause releases its task and rejects', async (t) => {
    const [{ name, relay, get }, at] = [await openQueue(t, server, 2), inDays(40)];
    const { token } = await relay.request('POST', `/channels/${name}/tokens`, { may: ['receive'] });
    const handler = () => Promise.reject(new Release({ at, pause: true }));
    await assert.rejects(new Relay(server.url, token).work(name, handler, { lease: 3600 }), {
      status: 403,
      message: /may not pause/,
    });
    const [[{ due, attempts }], { ready, paused }] = [await get('/tasks?state=delayed'), await get()];
    assert.deepEqual([due, attempts, ready, paused], [at.getTime(), 0, 1, false]);
  });

  test('the server judges a time as text, and one that it refuses fails the attempt', async (t) => {
    const time = inDays(1);
    const { due } = await throwing(t, [new Release({ at: time.toISOString().replace('T', ' ').replace('Z', '+00') })]);
    assert.equal(due, time.getTime());
    for (const at of ['2099-01-01T00:00:00', '2020-02-30T00:00:00Z']) {
      for (const [thrown, reason] of [
        [new Release({ at, pause: true }), /"at" is/],
        [new Nack('busy', { at }), /^busy$/],
      ]) {
        const { attempts, paused, error, log } = await throwing(t, [thrown]);
        assert.deepEqual([attempts, paused], [1, false]);
        assert.match(error, reason);
        assert.match(log, /has refused its time/);
      }
    }
  });

  test('a channel that is no queue refuses the options of a task', async () => {
    const room = unique('room');
    await server.relay.publish(room, 'plain');
    for (const options of [{ at: inDays(1) }, { delay: 5 }, { group: 'a' }, { group: 'a', replace: true }]) {
      await assert.rejects(server.relay.publish(room, 'task', options), { message: /queue/, isUncertain: false });
    }
    assert.equal((await server.relay.history(room)).length, 1);
  });

  test('a release keeps its pause through an outage', async (t) => {
    let failures = 2;
    const outage = refusing(503, ({ route }) => route === 'release' && failures-- > 0);
    const { paused, log } = await throwing(t, [new Release({ delay: 600, pause: true })], outage);
    assert.deepEqual([paused, log], [true, '']);
  });

  test('a time beyond the limit is clamped, like a delay', async (t) => {
    assertNear((await throwing(t, [new Release({ at: inDays(500) })])).due, inDays(366));
  });

  test('a schedule is created, replaced and deleted', async () => {
    const [{ relay }, queue] = [server, unique('jobs')];
    const definition = { queue, cron: '0 3 29 2 *', timezone: 'Europe/Berlin', data: { tenant: 7 } };
    const { next, ...created } = await relay.schedule('digest', definition);
    assert.deepEqual(created, { ...definition, name: 'digest', last: null, lastState: null, source: 'api' });
    assert.equal((await relay.schedule('digest', { queue, cron: definition.cron })).next, next + 3600_000);
    assert.equal((await relay.schedule('digest', { ...created, next, cron: '@daily' })).cron, '@daily');
    await assert.rejects(relay.schedule('digest', { ...definition, tz: 'UTC' }), { status: 400 });
    await assert.rejects(relay.unschedule('../channels/a'), { code: 'bad-name' });
    assert.deepEqual([await relay.unschedule('digest'), await relay.unschedule('digest')], [true, false]);
  });
});
