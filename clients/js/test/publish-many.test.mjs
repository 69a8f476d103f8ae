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
      const number = request.method === 'POST' && requests.push(await request.clone().json());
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
    assert.deepEqual(await relay.publishMany(new Set([{ channel: jobs, data: '', key: 'first' }])), [
      { ...receipts[0], isRepeat: true },
    ]);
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

  test('the list follows the earlier calls of publish', async () => {
    const [{ relay }, channel] = [recorded([1]), unique('room')];
    const earlier = ['a', new Blob(['b'])].map((data) => relay.publish(channel, data));
    await Promise.all([...earlier, relay.publishMany([{ channel, data: 'c' }])]);
    assert.equal((await relay.history(channel)).map(({ data }) => Buffer.from(data)).join(''), 'abc');
  });

  test('later calls follow a list that is not awaited, even if it fails', async () => {
    const [{ relay }, channel] = [recorded([1]), unique('room')];
    const list = (...all) => all.map((data) => ({ channel, data }));
    await Promise.all([
      relay.publishMany(list('a', new Blob(['b']))),
      relay.publish(channel, 'c'),
      assert.rejects(relay.publishMany([...list('d'), { channel: 'unknown:a', data: '' }]), RelayError),
      relay.publishMany(list('e')),
      relay.publish(channel, 'f'),
    ]);
    assert.equal((await relay.history(channel)).map(({ data }) => Buffer.from(data)).join(''), 'abcdef');
  });

  test('a message for a list of channels has the result of such a publish', async () => {
    const channels = [unique('room'), unique('room')];
    const { failed, results } = await server.relay
      .publishMany([channels, [channels[0], 'unknown:a']].map((channel) => ({ channel, data: '' })))
      .then(assert.fail, (error) => error);
    assert.deepEqual([results[0].length, [...failed.keys()]], [2, ['unknown:a']]);
  });

  test('nothing is sent if a message is invalid', async () => {
    const [{ relay, requests }, channel] = [recorded(), unique('room')];
    for (const [invalid, message] of [
      ['text', /messages\[1\] must be a plain object/],
      [{ channel }, /messages\[1\]: .* needs channel and data/],
      [{ channels: [channel], data: '' }, /messages\[1\]: .* needs channel and data/],
      [{ channel: 'a/b', data: '' }, /messages\[1\]: .* path segment/],
      [{ channel, data: new Map([[1, 2]]) }, /messages\[1\]: Cannot send this Map/],
      [{ channel, data: '', delay: 'soon' }, /messages\[1\]: delay must be/],
      [{ channel, data: '', delay: 1, at: new Date() }, /messages\[1\]: .* not both/],
      [{ channel, data: '', jobId: 1 }, /messages\[1\]: .* no option "jobId"/],
    ]) {
      await assert.rejects(relay.publishMany([{ channel, data: 'valid' }, invalid]), { message });
    }
    const unreadable = Object.assign(new Blob(), { arrayBuffer: () => Promise.reject(new Error('Gone.')) });
    await assert.rejects(relay.publishMany(['valid', unreadable].map((data) => ({ channel, data }))), /Gone/);
    await assert.rejects(relay.publishMany({ channel, data: '' }), /messages must be a list/);
    await relay.publish(channel, 'only');
    assert.deepEqual(
      requests.flatMap(({ messages }) => messages.map(({ data }) => data)),
      ['only'],
    );
  });

  test('a message that exceeds the limit of a request stops its channel, and no other', async () => {
    const [{ relay }, channel, other] = [server, unique('jobs'), unique('jobs')];
    const list = ['a', 'x'.repeat(3 << 20), 'b'].map((data) => ({ channel, data }));
    const error = await relay.publishMany([...list, { channel: other, data: 'c' }]).then(assert.fail, (error) => error);
    const [first, failed, held, last] = error.results;
    assert.ok(error instanceof RelayError && error === failed && JSON.stringify(error));
    assert.deepEqual([error.status, held.status, held.isUncertain], [413, 413, false]);
    assert.match(error.message, /^messages\[1\]: /);
    assert.match(held.message, /An earlier message of the channel has failed/);
    assert.deepEqual(
      [...(await tasksOf(channel)), ...(await tasksOf(other))].map(({ cursor }) => cursor),
      [first.cursor, last.cursor],
    );
  });

  test('an invalid message costs no further request, and its error names its position', async () => {
    const [{ relay, requests }, channel] = [recorded(), unique('jobs')];
    const list = [undefined, 'tomorrow', undefined].map((at) => ({ channel, data: '', at }));
    const { message, results } = await relay.publishMany(list).then(assert.fail, (error) => error);
    assert.match(message, /^messages\[1\]: .*"at"/);
    assert.deepEqual([results.map(({ status }) => status), requests.length], [[undefined, 400, undefined], 1]);
  });

  test('a refused message ends its channel after its own request, as the results show', async () => {
    const [{ relay }, channel] = [server, unique('room')];
    const list = Array.from({ length: 300 }, (_, index) => ({ channel, data: '', delay: index === 254 ? 60 : null }));
    const { code, results } = await relay.publishMany(list).then(assert.fail, (error) => error);
    assert.equal(code, 'needs-queue');
    assert.deepEqual(
      results.map((result) => result instanceof RelayError),
      list.map((_, index) => index === 254 || index > 255),
    );
    assert.equal((await relay.history(channel)).at(-1).cursor, results[255].cursor);
  });

  test('a full queue takes a list bit by bit, for longer than retryFor', async () => {
    const sent = [];
    const fetch = async (request) => {
      const { messages } = await request.json();
      sent.push(messages.map(({ data }) => data).join(''));
      const full = { status: 429, code: 'queue-full', retryAfter: 0.3 };
      return Response.json({ data: messages.map((_, index) => (index ? full : { status: 200, cursor: 'a-1' })) });
    };
    const relay = new Relay(server.url, 'token', { fetch, retryFor: 1 });
    await relay.publishMany([...'abcdef'].map((data) => ({ channel: 'a:a', data })));
    assert.deepEqual(sent, ['abcdef', 'bcdef', 'cdef', 'def', 'ef', 'f']);
  });

  test('in an outage, only the messages that were sent are uncertain', async () => {
    const fetch = () => Promise.reject(new Error('The connection was lost.'));
    const relay = new Relay(server.url, 'token', { fetch, retryFor: 0.3 });
    const list = Array.from({ length: 1000 }, (_, index) => ({ channel: `a:${index}`, data: '' }));
    const { results } = await relay.publishMany(list).then(assert.fail, (error) => error);
    assert.deepEqual(
      results.map(({ isUncertain }) => isUncertain),
      list.map((_, index) => index < 256),
    );
  });
});
