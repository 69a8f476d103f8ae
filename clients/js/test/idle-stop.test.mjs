// The stop of a worker that waits for tasks. The Python package has the same cases.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

// The timeout of a request is 15 seconds.
const LONG_WAIT_MS = 14_000;

describe('with a server', { concurrency: true, timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  /** Starts a worker, and resolves when it sends its first poll. `route` can hold back or replace each request. */
  async function idle(queue, handler, route) {
    const [stop, polled] = [new AbortController(), Promise.withResolvers()];
    const send = async (request, options) => {
      const body = await request.json();
      if (body.wait) polled.resolve();
      const { url, method, headers } = request;
      return route(body, (sent) => fetch(url, { ...options, method, headers, body: JSON.stringify(sent) }));
    };
    const relay = new Relay(server.url, server.apiToken, { fetch: send });
    const worker = relay.work(queue, handler, { lease: 600, concurrency: 2, stop: stop.signal });
    await polled.promise;
    return () => stop.abort() ?? worker;
  }

  // With this wait, a slow machine cannot be taken for a wait that was not ended.
  const prolonged = (body) => (body.wait ? { ...body, wait: LONG_WAIT_MS } : body);

  for (const isOvertaken of [false, true]) {
    test(`an idle worker stops at once${isOvertaken ? ', even if its poll arrives late' : ''}`, async () => {
      const overtaken = Promise.withResolvers();
      const stop = await idle(unique('jobs'), assert.fail, async (body, forward) => {
        if (body.wait && isOvertaken) await overtaken.promise;
        return forward(prolonged(body)).finally(overtaken.resolve);
      });
      await sleep(100);
      const stoppedAt = performance.now();
      await stop();
      assert.ok(performance.now() - stoppedAt < LONG_WAIT_MS / 2);
    });
  }

  for (const [name, respond] of [
    ['without effect', () => Response.json({ message: 'Success.', data: [], acks: [] })],
    ['refused by a proxy', () => new Response('<html>', { status: 403 })],
    ['unanswered', () => new Promise(() => {})],
  ]) {
    test(`a task that arrives after the stop is released if the end of the wait is ${name}`, async () => {
      const [queue, asked] = [unique('jobs'), Promise.withResolvers()];
      const stop = await idle(queue, assert.fail, (body, forward) =>
        body.limit === 0 ? (asked.resolve() ?? respond()) : forward(prolonged(body)),
      );
      const stopped = stop();
      await asked.promise;
      const { cursor } = await server.relay.publish(queue, 'late');
      await stopped;
      const { state, attempts } = await server.relay.task(queue, cursor);
      assert.deepEqual([state, attempts], ['ready', 0]);
    });
  }

  test('a task that races a stop has either run once, or is ready with all its attempts', async () => {
    for (let round = 0; round < 40; round++) {
      const [queue, runs] = [unique('jobs'), []];
      await server.relay.request('PUT', `/channels/${queue}`, { queue: { keep: '1h' } });
      const stop = await idle(
        queue,
        ({ attempt }) => runs.push(attempt),
        (body, forward) => forward(body),
      );
      const [{ cursor }] = await Promise.all([
        sleep(10).then(() => server.relay.publish(queue, 'racing')),
        sleep(round).then(stop),
      ]);
      const { state, attempts } = await server.relay.task(queue, cursor);
      assert.deepEqual([state, attempts, runs], runs.length ? ['succeeded', 1, [1]] : ['ready', 0, []]);
    }
  });
});
