// `publishMany`, against a real server behind a `fetch` that can lose responses.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { Relay, RelayError } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

describe('with a server', { timeout: 2 * PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  /** A client that loses the responses to the requests with these numbers. */
  function recorded(lost = []) {
    const requests = [];
    const send = async (request, options) => {
      const number = requests.push(await request.clone().json());
      const response = await fetch(request, options);
      if (!lost.includes(number)) return response;
      await response.text();
      throw new Error('The connection was lost.');
    };
    return { relay: new Relay(server.url, server.apiToken, { fetch: send }), requests };
  }

  async function tasksOf(queue) {
    const tasks = [];
    for (;;) {
      const { data } = await server.relay.request('POST', `/channels/${queue}/leases?limit=1000&for=1h`);
      if (!data.length) return tasks;
      tasks.push(...data);
    }
  }

  test('each message has its own channel, options and receipt', async () => {
    const [{ relay }, jobs, room] = [server, unique('jobs'), unique('room')];
    const receipts = await relay.publishMany([
      { channel: jobs, data: { id: 1 }, name: 'mail', user: 7, group: 'a', key: 'first' },
      { channel: room, data: new Blob(['blob']) },
      { channel: jobs, data: null, delay: '1h' },
      { channel: room, data: 'text' },
    ]);
    const task = await relay.task(jobs, receipts[0].cursor);
    assert.deepEqual([task.json(), task.name, task.user, task.group], [{ id: 1 }, 'mail', '7', 'a']);
    assert.equal((await relay.task(jobs, receipts[2].cursor)).state, 'delayed');
    assert.deepEqual(
      (await relay.history(room)).map(({ cursor, data }) => [cursor, String(Buffer.from(data))]),
      [
        [receipts[1].cursor, 'blob'],
        [receipts[3].cursor, 'text'],
      ],
    );
    assert.deepEqual(await relay.publishMany(new Set([{ channel: jobs, data: '', key: 'first' }])), [receipts[0]]);
    assert.deepEqual(await relay.publishMany([]), []);
  });

  test('a long list takes few requests, and is stored once and in order although responses are lost', async () => {
    const [{ relay, requests }, queues] = [recorded([1, 4, 7]), [unique('jobs'), unique('jobs')]];
    const messages = Array.from({ length: 2400 }, (_, index) => ({
      channel: queues[index % 2],
      data: String(index).padEnd(index % 301 ? 0 : 40_000),
    }));
    const receipts = await relay.publishMany(messages);
    assert.ok(requests.length > 7 && requests.length < 100, `${requests.length} requests`);
    for (const queue of queues) {
      assert.deepEqual(
        (await tasksOf(queue)).map(({ cursor, data }) => [cursor, data]),
        messages.flatMap(({ channel, data }, index) => (channel === queue ? [[receipts[index].cursor, data]] : [])),
      );
    }
  });

  test('the list keeps its place among the other calls', async () => {
    const [{ relay }, channel] = [server, unique('room')];
    const list = [new Blob(['b']), 'c'].map((data) => ({ channel, data }));
    await Promise.all([relay.publish(channel, 'a'), relay.publishMany(list), relay.publish(channel, 'd')]);
    assert.equal((await relay.history(channel)).map(({ data }) => Buffer.from(data)).join(''), 'abcd');
  });

  test('nothing is sent if a message is invalid', async () => {
    const [{ relay, requests }, channel] = [recorded(), unique('room')];
    for (const [invalid, message] of [
      ['text', /messages\[1\] must be a plain object/],
      [{ channel }, /messages\[1\]: .* needs channel and data/],
      [{ channels: [channel], data: '' }, /messages\[1\]: .* needs channel and data/],
      [{ channel: [channel], data: '' }, /messages\[1\]: .* path segment/],
      [{ channel, data: new Map([[1, 2]]) }, /messages\[1\]: Cannot send this Map/],
      [{ channel, data: '', delay: 'soon' }, /messages\[1\]: delay must be/],
      [{ channel, data: '', delay: 1, at: new Date() }, /messages\[1\]: .* not both/],
      [{ channel, data: '', jobId: 1 }, /messages\[1\]: .* no option "jobId"/],
    ]) {
      await assert.rejects(relay.publishMany([{ channel, data: 'valid' }, invalid]), { message });
    }
    await assert.rejects(relay.publishMany({ channel, data: '' }), /messages must be a list/);
    await relay.publish(channel, 'only');
    assert.deepEqual(
      requests.flatMap(({ messages }) => messages.map(({ data }) => data)),
      ['only'],
    );
  });

  test('a failure has the error of the first failed message, and the result of each', async () => {
    const [{ relay }, channel] = [server, unique('room')];
    const unreadable = Object.assign(new Blob(['lost']), { arrayBuffer: () => Promise.reject(new Error('Gone.')) });
    const error = await relay
      .publishMany([
        { channel, data: 'a' },
        { channel, data: 'delayed', delay: 60 },
        { channel, data: 'x'.repeat(3 << 20) },
        { channel, data: unreadable },
        { channel, data: 'b' },
      ])
      .then(assert.fail, (error) => error);
    assert.ok(error instanceof RelayError);
    assert.deepEqual([error.status, error.code, error.message], [409, 'needs-queue', error.results[1].message]);
    const [a, b] = (await relay.history(channel)).map(({ cursor }) => cursor);
    assert.deepEqual(
      error.results.map((result) => (result instanceof RelayError ? result.status : result.cursor)),
      [a, 409, 413, 0, b],
    );
  });

  test('calls that share a failed request keep their own results', async () => {
    const fetch = () => Promise.reject(new Error('The connection was lost.'));
    const [relay, message] = [new Relay(server.url, 'token', { fetch, retryFor: 0 }), { channel: 'a:a', data: '' }];
    const calls = [relay.publishMany([message]), relay.publishMany([message, message]), relay.publish('a:a', '')];
    assert.deepEqual(
      (await Promise.allSettled(calls)).map(({ reason }) => [reason.isUncertain, reason.results.length]),
      [1, 2, 0].map((length) => [true, length]),
    );
  });
});
