// The stream writer of `wrs-client/backend`, against the server in WRS_BIN.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Nack, Relay, Release, StreamClosed } from '../../clients/js/backend/index.js';
import { startServer } from '../../clients/js/testing/index.js';
import { PATIENCE_MS, unique, until, working } from './package_helpers.mjs';

describe('relay.stream', { concurrency: true, timeout: 2 * PATIENCE_MS }, () => {
  let server;
  let relay;
  before(async () => {
    server = await startServer();
    relay = server.relay;
  });
  after(() => server.stop());

  const messages = async (channel) => (await relay.history(channel)).map((event) => event.json());
  const isClosed = async (channel) => (await relay.history(channel)).isClosed;
  const unfinished = async (jobs) => {
    const { ready, delayed, leased } = (await relay.request('GET', `/channels/${jobs}`)).data;
    return ready + delayed + leased;
  };

  /** Runs `block` for one task of a queue with two attempts, until the task is gone or dead. Returns the stream's history. */
  async function runTask(block) {
    const [jobs, channel] = [unique('jobs'), unique('stream')];
    await relay.request('PUT', `/channels/${jobs}`, { queue: { attempts: 2, backoff: '10ms' } });
    await relay.publish(jobs, channel);
    await working(relay, jobs, (task) => relay.stream(channel, (out) => block(out, task), { task }), {}, () => until(() => unfinished(jobs), 0));
    return { stored: await messages(channel), closed: await isClosed(channel), dead: (await relay.request('GET', `/channels/${jobs}/dead`)).data.length };
  }

  test('what is pending is merged, and the result ends the stream', async () => {
    const channel = unique('stream');
    let writer;
    const result = await relay.stream(channel, (out) => {
      writer = out;
      const progress = { percent: 40 };
      for (const text of ['some', '', ' text']) out.write(text);
      out.progress({ percent: 10 });
      out.progress(progress);
      progress.percent = 99;
      assert.throws(() => out.write(undefined), TypeError);
      assert.throws(() => out.progress(new Map()), TypeError);
      return { url: '/export.csv' };
    });
    assert.deepEqual(await messages(channel), [{ attempt: 1 }, { attempt: 1, text: 'some text', progress: { percent: 40 } }, { attempt: 1, end: 'done', result }]);
    assert.deepEqual([result, await isClosed(channel)], [{ url: '/export.csv' }, true]);
    assert.throws(() => writer.write('late'), /has ended/);
  });

  test('long text is divided between characters, and unsent text has a limit', async () => {
    const [channel, text] = [unique('stream'), `a${'😀'.repeat(10000)}`];
    await relay.stream(channel, (out) => {
      out.write(text);
      assert.throws(() => out.write('x'.repeat(8 * 1024 * 1024 - 100)), RangeError);
      out.result = 0;
    });
    const stored = await messages(channel);
    const parts = stored.flatMap((message) => message.text ?? []);
    assert.deepEqual([parts.join(''), parts.map((part) => part.length), stored.at(-1).result], [text, [7999, 8000, 4002], 0]);
  });

  test('progress alone is sent at most twice per second', async () => {
    const [channel, start] = [unique('stream'), performance.now()];
    await relay.stream(channel, async (out) => {
      for (let step = 1; step <= 100; step += 1) out.progress(await sleep(10, step));
    });
    const steps = (await messages(channel)).flatMap(({ progress }) => progress ?? []);
    assert.ok(steps.length >= 2 && steps.length <= (performance.now() - start) / 500 + 1 && steps.at(-1) === 100, String(steps));
  });

  test('a quiet writer shows that it is alive', async () => {
    const channel = unique('stream');
    await relay.stream(channel, () => until(() => sleep(500).then(() => messages(channel)), [{ attempt: 1 }, { attempt: 1 }]));
  });

  test('readers get out.error, and never the exception', async () => {
    for (const error of [undefined, 'Try again later.']) {
      const channel = unique('stream');
      await assert.rejects(relay.stream(channel, (out) => {
        out.write('partial');
        out.error = error;
        throw new Error('secret');
      }), /secret/);
      assert.deepEqual((await messages(channel)).slice(1), [{ attempt: 1, text: 'partial' }, { attempt: 1, end: 'failed', error: error ?? null }]);
    }
  });

  test('a refused message or an unusable result is thrown, and fails the stream', async () => {
    const huge = 'x'.repeat(1100000);
    for (const [block, wanted] of [[(out) => out.progress(huge), { status: 413 }], [() => huge, { status: 413 }], [() => new Set([1]), TypeError]]) {
      const channel = unique('stream');
      await assert.rejects(relay.stream(channel, block), wanted);
      assert.deepEqual(await messages(channel), [{ attempt: 1 }, { attempt: 1, end: 'failed', error: null }]);
    }
    await assert.rejects(new Relay(server.url, server.token('ada')).stream('stream:ada:1', assert.fail), { code: 'may-not-send' });
    await assert.rejects(relay.stream('stream:ada:1', {}, () => {}), TypeError);
  });

  test('the stream stays open until the last attempt has failed', async () => {
    const { stored, closed } = await runTask((out, { attempt }) => {
      out.write(`try ${attempt}`);
      throw new Nack();
    });
    assert.deepEqual(stored, [{ attempt: 1 }, { attempt: 1, text: 'try 1' }, { attempt: 2 }, { attempt: 2, text: 'try 2' }, { attempt: 2, end: 'failed', error: null }]);
    assert.ok(closed);
  });

  test('a dead letter fails the stream at once', async () => {
    const { stored } = await runTask(() => { throw new Nack('', { dead: true }); });
    assert.deepEqual(stored, [{ attempt: 1 }, { attempt: 1, end: 'failed', error: null }]);
  });

  test('a released task replaces its text too', async () => {
    let runs = 0;
    const { stored } = await runTask((out) => {
      out.write('text');
      if ((runs += 1) === 1) throw new Release();
    });
    assert.deepEqual(stored.map(({ attempt, text, end }) => [attempt, text ?? end]), [[1, undefined], [1, 'text'], [2, undefined], [2, 'text'], [2, 'done']]);
  });

  test('closing the stream ends the block, and the task is acknowledged', async () => {
    const errors = [];
    const { stored, dead } = await runTask(async (out, { data }) => {
      await relay.closeStream(data);
      try {
        for (;;) out.write(await sleep(10, 'more'));
      } catch (error) {
        errors.push(error instanceof StreamClosed);
        throw error;
      }
    });
    assert.deepEqual([stored, dead, errors], [[{ attempt: 1 }], 0, [true]]);
  });

  test('the block of a stream that is already closed does not run', async () => {
    const channel = unique('stream');
    await relay.stream(channel, () => 'first');
    assert.equal(await relay.stream(channel, assert.fail), undefined);
  });

  test('the stream of a cancelled task is stopped, and not done', async () => {
    const { stored, closed } = await runTask(async (out, { queue, cursor, cancelled }) => {
      await Promise.all([once(cancelled, 'abort'), relay.cancel(queue, cursor)]);
      return 'incomplete';
    });
    assert.deepEqual([stored.filter(({ end }) => end), closed], [[], true]);
  });
});
