// `drain` of the test server. clients/python/tests/test_drain.py has the same cases.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { Nack, Release } from '../backend/index.js';
import { drain } from '../testing/drain.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

describe('drain', { timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  test('ready tasks and those that they add run', async () => {
    const [{ relay }, queue, seen] = [server, unique('jobs'), []];
    assert.equal(await server.drain(queue, assert.fail), 0);
    const { cursor } = await relay.publish(queue, 2);
    await relay.publish(queue, 9, { delay: '1h' });
    const count = await server.drain(queue, async (task) => {
      seen.push(task.json());
      if (task.json()) await relay.publish(queue, task.json() - 1);
      return 'done';
    });
    assert.deepEqual([count, seen, await relay.result(queue, cursor, { timeout: 0 })], [3, [2, 1, 0], 'done']);
  });

  test('delayed tasks run in the order of their times', async () => {
    const [queue, seen] = [unique('jobs'), []];
    for (const [data, delay] of Object.entries({ c: '3h', a: '1h', d: '4h', now: null })) {
      await server.relay.publish(queue, data, { delay });
    }
    const handler = ({ data }) => {
      if (seen.push(data) === 1) throw new Release('2h');
    };
    assert.deepEqual([await server.drain(queue, handler, { delayed: true }), seen], [5, ['now', 'a', 'now', 'c', 'd']]);
  });

  test('an error fails the attempt and is thrown', async () => {
    for (const [error, seconds] of [
      [new RangeError('no'), 86400],
      [new Nack('no'), 86400],
      [new Nack('no', { delay: 600 }), 600],
    ]) {
      const queue = unique('jobs');
      const { cursor } = await server.relay.publish(queue, 'data');
      assert.equal(await server.drain(queue, () => Promise.reject(error)).catch((thrown) => thrown), error);
      const task = await server.relay.task(queue, cursor);
      assert.deepEqual([task.attempts, task.error.endsWith('no')], [1, true]);
      assert.ok(Math.abs((task.due - Date.now()) / 1000 - seconds) < 60);
      assert.deepEqual(
        [await server.drain(queue, () => {}), await server.drain(queue, () => {}, { delayed: true })],
        [0, 1],
      );
    }
  });

  test('what cannot be drained does not hang', async () => {
    const [{ relay }, queue, room] = [server, unique('jobs'), unique('room')];
    await relay.publish([queue, room], 'data');
    await assert.rejects(
      drain(relay, queue, () => Promise.reject(new Release()), {}, { attemptsMax: 3 }),
      /always add another/,
    );
    await assert.rejects(
      server.drain(queue, function* run() {}),
      /generator/,
    );
    await assert.rejects(server.drain(room, assert.fail), { name: 'RelayError', message: /queue/ });
    await relay.pause(queue);
    assert.equal(await server.drain(queue, assert.fail, { delayed: true }), 0);
  });
});
