// `task` and `result`. tests/interop/test_results.py has the limits of results on each kind of worker.

import assert from 'node:assert/strict';
import { syncBuiltinESMExports } from 'node:module';
import os from 'node:os';
import { after, before, describe, test } from 'node:test';
import { NoResult, Relay } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

os.hostname = () => 'é'.repeat(100);
syncBuiltinESMExports();

describe('with a server', { timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  async function settled(jobs, action, body) {
    const { cursor } = await server.relay.publish(jobs, 'data');
    const {
      data: [{ lease }],
    } = await server.relay.request('POST', `/channels/${jobs}/leases`);
    await server.relay.request('POST', `/channels/${jobs}/leases/${lease}/${action}`, body);
    return cursor;
  }

  test('result polls past a fetch that reuses responses, as that of Next.js does', async (t) => {
    const [responses, realFetch] = [new Map(), fetch];
    t.mock.method(globalThis, 'fetch', async (request, options) => {
      if (request.method !== 'GET' || request.keepalive || !responses.has(request.url)) {
        responses.set(request.url, await realFetch(request, options));
      }
      return responses.get(request.url).clone();
    });
    const [{ relay }, jobs] = [server, unique('jobs')];
    const { cursor } = await relay.publish(jobs, 'data');
    assert.equal((await relay.task(jobs, cursor)).state, 'ready');
    await relay.cancel(jobs, cursor);
    await assert.rejects(relay.result(jobs, cursor, { timeout: 1 }), { reason: 'cancelled' });
  });

  test('a worker runs where the host name is secret, as in Deno', async (t) => {
    const [{ relay }, jobs, stop] = [server, unique('jobs'), new AbortController()];
    const { cursor } = await relay.publish(jobs, 'data');
    const refusing = t.mock.method(os, 'hostname', () => assert.fail('Requires sys access to "hostname"'));
    syncBuiltinESMExports();
    const working = relay.work(jobs, ({ worker }) => stop.abort() ?? worker, { results: true, stop: stop.signal });
    refusing.mock.restore();
    syncBuiltinESMExports();
    await working;
    assert.equal(await relay.result(jobs, cursor), `unknown:${process.pid}`);
  });

  test('a task is found from its publish to its result', async () => {
    const [{ relay }, jobs, stop] = [server, unique('jobs'), new AbortController()];
    const { cursor } = await relay.publish(jobs, { n: 1 }, { name: 'count', group: 7 });
    const waiting = relay.result(jobs, cursor);
    await assert.rejects(relay.result(jobs, cursor, { timeout: 0.1 }), {
      name: 'TimeoutError',
      message: /is still ready after 0.1 seconds/,
    });
    await relay.work(jobs, async ({ worker }) => stop.abort() ?? { worker, leased: await relay.task(jobs, cursor) }, {
      results: true,
      stop: stop.signal,
    });
    const [{ worker, leased }, record] = [await waiting, await relay.task(jobs, cursor)];
    assert.deepEqual([leased.state, leased.worker, leased.finishedAt], ['leased', worker, null]);
    assert.ok(worker.endsWith(`é:${process.pid}`));
    assert.deepEqual(
      [record.state, record.json(), record.name, record.group, record.attempts],
      ['succeeded', { n: 1 }, 'count', '7', 1],
    );
    assert.ok(record.startedAt > 0 && record.startedAt <= record.finishedAt);
  });

  test('result says why there is none', async () => {
    const [{ relay }, jobs] = [server, unique('jobs')];
    assert.equal(await relay.result(jobs, await settled(jobs, 'ack')), null);
    const cursors = {
      dead: await settled(jobs, 'nack', { dead: true }),
      omitted: await settled(jobs, 'ack', { resultOmitted: true }),
    };
    for (const state of ['replaced', 'cancelled']) {
      cursors[state] = (await relay.publish(jobs, state, { group: 'g', replace: true })).cursor;
    }
    await relay.cancel(jobs, cursors.cancelled);
    for (const [reason, cursor] of Object.entries(cursors)) {
      await assert.rejects(
        relay.result(jobs, cursor),
        (error) => error instanceof NoResult && error.reason === reason && error.task.cursor === cursor,
      );
    }
  });

  test('a task without a record is missing', async () => {
    const [{ relay }, jobs] = [server, unique('jobs')];
    await relay.request('PUT', `/channels/${jobs}`, { queue: { keep: false } });
    const cursor = await settled(jobs, 'ack');
    for (const queue of [jobs, unique('jobs')]) {
      assert.equal(await relay.task(queue, cursor), null);
      await assert.rejects(relay.result(queue, cursor), { reason: 'missing', task: null, message: /"keep"/ });
    }
  });

  test('the error of a proxy is no missing task, and is not retried beyond the timeout', async () => {
    for (const status of [404, 503]) {
      const relay = new Relay(server.url, server.apiToken, {
        retryFor: 3600,
        fetch: async () => new globalThis.Response('', { status }),
      });
      await assert.rejects(relay.result('jobs:any', 'a-1', { timeout: 0.2 }), { name: 'RelayError', status });
    }
  });

  test('invalid arguments are refused', async () => {
    for (const cursor of ['', '..', null, { cursor: 'a-1' }]) {
      await assert.rejects(server.relay.task('jobs:any', cursor), { code: 'bad-name' });
    }
    for (const options of [5, { timeout: -1 }, { timeout: NaN }, { timeout: '5' }]) {
      await assert.rejects(server.relay.result('jobs:any', 'a-1', options), /timeout/);
    }
  });
});
