// Priorities, receipts of repeats, and the calls for one group. WRS_BIN is the server.

import assert from 'node:assert/strict';
import { after, before, describe, mock, test } from 'node:test';
import { Relay, Release } from '../backend/index.js';
import { connect } from '../src/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

const warn = mock.method(console, 'warn', () => {});
/** Returns what was logged since the last call. */
function takeLog() {
  const log = warn.mock.calls.map((call) => call.arguments.join(' ')).join('\n');
  warn.mock.resetCalls();
  return log;
}

const success = (data) => Response.json({ message: 'Success: done.', data });
const problem = (status, code, message) =>
  Response.json({ message, code }, { status, headers: { 'Content-Type': 'application/problem+json' } });

/** A client whose requests get these responses, in order. */
function scripted(responses) {
  const requests = [];
  const fetch = async (request) => {
    requests.push({ url: new URL(request.url), body: JSON.parse((await request.text()) || '{}') });
    return responses.shift();
  };
  return { relay: new Relay('http://wrs.invalid', 'token', { fetch }), requests };
}

/** Makes one attempt, which pauses its group. */
function releaseWithPause(relay, queue) {
  const stop = new AbortController();
  const handler = () => {
    stop.abort();
    throw new Release(600, { pause: 'group' });
  };
  return relay.work(queue, handler, { lease: 3600, stop: stop.signal });
}

test('a mistake in a group never selects the whole queue', async () => {
  const { relay, requests } = scripted([]);
  await assert.rejects(relay.pause('jobs:a', { group: 'a' }), TypeError);
  for (const options of [{ group: undefined }, { tenant: 'a' }]) {
    await assert.rejects(relay.pause('jobs:a', 30, options), TypeError);
    for (const method of ['resume', 'groups']) await assert.rejects(relay[method]('jobs:a', options), TypeError);
  }
  assert.deepEqual(requests, []);
});

test('a cancel is retried after an outage, but not after a refusal', async () => {
  const outage = problem(503, 'unavailable', 'The node is stopping.');
  const { relay, requests } = scripted([outage, success({ count: 7 }), problem(400, 'malformed', 'No.')]);
  assert.equal(await relay.cancelGroup('jobs:a', 'a'), 7);
  await assert.rejects(relay.cancelGroup('jobs:a', 'a'), { status: 400 });
  const queries = requests.map(({ url }) => url.search);
  assert.deepEqual(queries, Array(3).fill('?group=a'));
});

test('a cancel with an unknown outcome fails, because a retry would count too few tasks', async () => {
  const { relay } = scripted([problem(504, 'not-confirmed', 'No.'), success({ count: 1 })]);
  await assert.rejects(relay.cancelGroup('jobs:a', 'a'), { status: 504 });
});

test('a task is released if its group cannot be paused', async () => {
  for (const refusal of [
    [400, 'malformed', 'The task has no group.'],
    [429, 'too-many-paused-groups', 'No.'],
  ]) {
    const leased = success([{ lease: 'l', cursor: 'a-1', attempt: 1 }]);
    const { relay, requests } = scripted([leased, problem(...refusal), success()]);
    await releaseWithPause(relay, 'jobs:a');
    const bodies = requests.slice(1).map(({ body }) => body);
    assert.deepEqual(bodies, [{ delay: '600000ms', pause: 'group' }, { delay: '600000ms' }]);
    assert.match(takeLog(), /without pausing its group/);
  }
});

describe('groups', { timeout: 2 * PATIENCE_MS }, () => {
  let server, relay;
  before(async () => ({ relay } = server = await startServer()));
  after(() => server.stop());

  async function unordered(settings) {
    const [queue, pattern] = [unique('fair'), 'work-queue'];
    const { token } = await relay.request('PUT', `/channels/${queue}`, {
      pattern,
      queue: { ordered: false, ...settings },
    });
    const lease = async () => (await relay.request('POST', `/channels/${queue}/leases`, { limit: 10 })).data;
    return { queue, token, lease };
  }

  for (const client of ['backend', 'connect']) {
    test(`a priority, a repeat and a full group (${client})`, async (t) => {
      const { queue, token } = await unordered({ groupSize: 3 });
      const sender = client === 'connect' ? connect(server.url) : new Relay(server.url, token, { retryFor: 0 });
      t.after(() => sender.close?.());
      const publish = (options) =>
        sender.publish(queue, 'x', { group: 'a', ...options, ...(sender.close && { token }) });
      const receipts = [await publish({ key: 'k' }), await publish({ key: 'k', priority: 5 })];
      assert.deepEqual([receipts[0].isRepeat, receipts[1].isRepeat], [undefined, true]);
      const { cursor } = await publish({ priority: -1 });
      await publish({ priority: 1 });
      await assert.rejects(publish(), { code: 'group-full', group: 'a' });
      assert.equal((await relay.task(queue, cursor)).priority, -1);
      const seen = [];
      await server.drain(queue, (task) => void seen.push(task.priority));
      assert.deepEqual(seen, [1, 0, -1]);
    });
  }

  test('a group is paused, listed and resumed', async () => {
    const { queue, lease } = await unordered({ groupSize: 2 });
    for (const group of ['a+b', 'a+b', 7]) await relay.publish(queue, 'data', { group });
    await relay.pause(queue, '10m', { group: 'a+b' });
    const groups = await relay.groups(queue);
    assert.deepEqual(
      groups.map(({ group, tasks, blocked, isFull, isPaused }) => [group, tasks, blocked, isFull, isPaused]),
      [
        ['a+b', 2, 2, true, true],
        ['7', 1, 0, false, false],
      ],
    );
    assert.ok(groups.isComplete && groups[0].pausedUntil > Date.now());
    const selected = await Promise.all([{ limit: 1 }, { group: 7 }].map((options) => relay.groups(queue, options)));
    assert.deepEqual(selected.flat(), groups);
    const leasedGroups = async () => (await lease()).map(({ group }) => group);
    assert.deepEqual(await leasedGroups(), ['7']);
    assert.deepEqual(await relay.groups(queue, { paused: true }), groups.slice(0, 1));
    await relay.resume(queue, { group: 'a+b' });
    assert.deepEqual(await leasedGroups(), ['a+b', 'a+b']);
    assert.deepEqual(await relay.groups('jobs:unused'), []);
    assert.deepEqual(await relay.groups('jobs:unused', { group: 'c' }), await relay.groups(queue, { group: 'c' }));
  });

  test('a handler pauses its group', async () => {
    const { queue } = await unordered();
    await relay.publish(queue, 'data', { group: 'a' });
    takeLog();
    await releaseWithPause(relay, queue);
    const [[{ isPaused }], { data }] = [await relay.groups(queue), await relay.request('GET', `/channels/${queue}`)];
    assert.deepEqual([isPaused, data.paused, takeLog()], [true, false, '']);
  });

  test('a running task of a cancelled group keeps its retries', async () => {
    const { queue, lease } = await unordered();
    for (const delay of [null, 600]) await relay.publish(queue, 'data', { group: 'a', delay });
    const [running] = await lease();
    assert.equal(await relay.cancelGroup(queue, 'a'), 1);
    await relay.request('POST', `/channels/${queue}/leases/${running.lease}/nack?delay=1h`);
    assert.equal((await relay.task(queue, running.cursor)).state, 'delayed');
  });

  test('publishMany waits for an earlier task of its full group, and for no other', async () => {
    const { queue, lease } = await unordered({ groupSize: 1 });
    await relay.publish(queue, 'first', { group: 'full' });
    const earlier = relay.publish(queue, 'second', { group: 'full' });
    await relay.publishMany([{ channel: queue, data: 'other', group: 'other' }]);
    await relay.request('PATCH', `/channels/${queue}`, { queue: { groupSize: -1 } });
    await Promise.all([earlier, relay.publishMany([{ channel: queue, data: 'third', group: 'full' }])]);
    const order = (await lease()).filter(({ group }) => group === 'full').map(({ data }) => data);
    assert.deepEqual(order, ['first', 'second', 'third']);
  });
});
