// The stream writer of `wrs-client/backend`, against the server in WRS_BIN.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, mock, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Nack, Relay, Release, StreamClosed } from '../backend/index.js';
import { StreamReader } from '../stream/reader.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique, until, working } from './helpers.mjs';

function alternate(out, pairs) {
  for (let number = 0; number < pairs; number += 1) {
    out.write('a\n');
    out.event(number);
  }
}

describe('relay.stream', { concurrency: true, timeout: 2 * PATIENCE_MS }, () => {
  let server;
  let relay;
  const warn = mock.method(console, 'warn', () => {});
  before(async () => {
    server = await startServer();
    relay = server.relay;
  });
  after(() => server.stop());

  /** The messages of a stream, without `writer` and `index`. `read` depends on those. */
  const messages = async (channel) =>
    (await relay.history(channel)).map((event) =>
      JSON.parse(JSON.stringify({ ...event.json(), writer: undefined, index: undefined })),
    );
  const warnings = (channel) =>
    warn.mock.calls.map((call) => call.arguments.join(' ')).filter((line) => line.includes(channel));
  const interrupted = async ({ signal }) => signal.aborted || once(signal, 'abort');
  const isClosed = async (channel) => (await relay.history(channel)).isClosed;
  const unfinished = async (jobs) => {
    const { ready, delayed, leased } = (await relay.request('GET', `/channels/${jobs}`)).data;
    return ready + delayed + leased;
  };

  async function read(channel) {
    const reader = new StreamReader(() => {});
    for (const event of await relay.history(channel)) reader.handle({ type: 'message', json: () => event.json() }, {});
    reader.stop();
    return reader.view;
  }

  /** Runs `block` for one task of a queue with two attempts, until the task is gone or dead. Returns the stream's history. */
  async function runTask(block) {
    const [jobs, channel] = [unique('jobs'), unique('stream')];
    await relay.request('PUT', `/channels/${jobs}`, { queue: { attempts: 2, backoff: '10ms' } });
    await relay.publish(jobs, channel);
    await working(
      relay,
      jobs,
      (task) => relay.stream(channel, (out) => block(out, task), { task }),
      {},
      () => until(() => unfinished(jobs), 0),
    );
    return {
      stored: await messages(channel),
      closed: await isClosed(channel),
      dead: (await relay.request('GET', `/channels/${jobs}/dead`)).data.length,
    };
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
    assert.deepEqual(await messages(channel), [
      { attempt: 1 },
      { attempt: 1, text: 'some text', progress: { percent: 40 } },
      { attempt: 1, end: 'done', result },
    ]);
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
    assert.deepEqual(
      [parts.join(''), parts.map((part) => part.length), stored.at(-1).result],
      [text, [7999, 8000, 4002], 0],
    );
  });

  test('events keep their order with the text, and share its limits', async () => {
    const [channel, large, small] = [unique('stream'), 'x'.repeat(9000), 'y'.repeat(2990)];
    await relay.stream(channel, (out) => {
      const call = { tool: 'search' };
      out.write('ab');
      out.event(call);
      call.tool = 'changed';
      out.event(null);
      out.write('c'.repeat(8001));
      for (const value of [large, small, small, small]) out.event(value);
      assert.throws(() => out.event(undefined), TypeError);
      assert.throws(() => out.event('x'.repeat(8 * 1024 * 1024 - 100)), RangeError);
    });
    const shapes = (await messages(channel)).map(({ text = '', events = [] }) => [text.length, events.length]);
    assert.deepEqual(shapes, [
      [0, 0],
      [2, 2],
      [8000, 0],
      [1, 0],
      [0, 1],
      [0, 2],
      [0, 1],
      [0, 0],
    ]);
    const { status, events } = await read(channel);
    assert.deepEqual(
      [status, events.map(({ position, data }) => [position, data])],
      ['done', [[2, { tool: 'search' }], [2, null], ...[large, small, small, small].map((data) => [8003, data])]],
    );
  });

  test('text and events that alternate share requests, unless the stream has an interval', async () => {
    for (const [pairs, interval, requests] of [
      [500, undefined, 52],
      [5, 0.001, 6],
    ]) {
      const [channel, sizes] = [unique('stream'), []];
      const counting = new Relay(server.url, server.apiToken, {
        fetch: async (...parameters) => {
          const request = new globalThis.Request(...parameters);
          const { length } = await request.clone().text();
          if (request.method === 'POST' && request.url.includes('/messages')) sizes.push(length);
          return fetch(request);
        },
      });
      await counting.stream(channel, (out) => alternate(out, pairs), { interval });
      const { status, text, events } = await read(channel);
      assert.deepEqual(
        [status, text, events],
        ['done', 'a\n'.repeat(pairs), Array.from({ length: pairs }, (_, data) => ({ position: 2 * data + 2, data }))],
      );
      assert.equal(sizes.length, requests);
      assert.ok(Math.max(...sizes) <= 8000, String(sizes));
    }
  });

  test('progress alone is sent at most twice per second', async () => {
    const [channel, start] = [unique('stream'), performance.now()];
    await relay.stream(channel, async (out) => {
      for (let step = 1; step <= 100; step += 1) out.progress(await sleep(10, step));
    });
    const steps = (await messages(channel)).flatMap(({ progress }) => progress ?? []);
    assert.ok(
      steps.length >= 2 && steps.length <= (performance.now() - start) / 500 + 1 && steps.at(-1) === 100,
      String(steps),
    );
  });

  test('a quiet writer shows that it is alive', async () => {
    const channel = unique('stream');
    await relay.stream(channel, () =>
      until(() => sleep(500).then(() => messages(channel)), [{ attempt: 1 }, { attempt: 1 }]),
    );
  });

  test('readers get out.error, and never the exception', async () => {
    for (const error of [undefined, 'Try again later.']) {
      const channel = unique('stream');
      await assert.rejects(
        relay.stream(channel, (out) => {
          out.write('partial');
          out.error = error;
          throw new Error('secret');
        }),
        /secret/,
      );
      assert.deepEqual((await messages(channel)).slice(1), [
        { attempt: 1, text: 'partial' },
        { attempt: 1, end: 'failed', error: error ?? null },
      ]);
    }
  });

  test('a refused message or an unusable result is thrown, and fails the stream', async () => {
    const huge = 'x'.repeat(1100000);
    for (const [block, wanted] of [
      [(out) => out.progress(huge), { status: 413 }],
      [() => huge, { status: 413 }],
      [() => new Set([1]), TypeError],
    ]) {
      const channel = unique('stream');
      await assert.rejects(relay.stream(channel, block), wanted);
      assert.deepEqual(await messages(channel), [{ attempt: 1 }, { attempt: 1, end: 'failed', error: null }]);
    }
    for (const error of [huge, new Set([1])]) {
      const channel = unique('stream');
      await assert.rejects(
        relay.stream(channel, async (out) => {
          out.error = error;
          out.progress(huge);
          await interrupted(out);
        }),
        { status: 413 },
      );
      assert.deepEqual((await messages(channel)).at(-1), { attempt: 1, end: 'failed', error: null });
    }
    await assert.rejects(new Relay(server.url, server.token('ada')).stream('stream:ada:1', assert.fail), {
      code: 'may-not-send',
    });
    await assert.rejects(
      relay.stream('stream:ada:1', {}, () => {}),
      TypeError,
    );
  });

  test('the stream stays open until the last attempt has failed', async () => {
    const { stored, closed } = await runTask((out, { attempt }) => {
      out.write(`try ${attempt}`);
      throw new Nack();
    });
    assert.deepEqual(stored, [
      { attempt: 1 },
      { attempt: 1, text: 'try 1' },
      { attempt: 2 },
      { attempt: 2, text: 'try 2' },
      { attempt: 2, end: 'failed', error: null },
    ]);
    assert.ok(closed);
  });

  test('a writer on another server asks the one that has leased the task', async (t) => {
    const other = await startServer();
    t.after(() => other.stop());
    const [jobs, failing, cancelled] = [unique('jobs'), unique('stream'), unique('stream')];
    await other.relay.request('PUT', `/channels/${jobs}`, { queue: { attempts: 2, backoff: '10ms' } });
    await Promise.all([failing, cancelled].map((channel) => other.relay.publish(jobs, channel)));
    const handle = (task) =>
      relay.stream(
        task.data,
        async (out) => {
          if (task.data === failing) throw new Nack();
          await other.relay.cancel(jobs, task.cursor);
          await interrupted(out);
        },
        { task: { ...task } },
      );
    await working(other.relay, jobs, handle, { lease: 3 }, () =>
      until(() => Promise.all([failing, cancelled].map(isClosed)), [true, true]),
    );
    assert.deepEqual(await messages(failing), [
      { attempt: 1 },
      { attempt: 2 },
      { attempt: 2, end: 'failed', error: null },
    ]);
    assert.deepEqual(await messages(cancelled), [{ attempt: 1 }]);
  });

  test('the writer asks with its own token if the worker may not read the queue', async () => {
    const [jobs, channel] = [unique('jobs'), unique('stream')];
    await relay.request('PUT', `/channels/${jobs}`, { queue: { attempts: 1 } });
    await relay.publish(jobs, channel);
    const handle = (task) =>
      relay.stream(
        channel,
        () => {
          throw new Nack();
        },
        { task },
      );
    await working(new Relay(server.url, server.token('worker', { receive: [jobs] })), jobs, handle, {}, () =>
      until(() => unfinished(jobs), 0),
    );
    assert.deepEqual(await messages(channel), [{ attempt: 1 }, { attempt: 1, end: 'failed', error: null }]);
  });

  test('a lost task that the worker may not read is not taken for a cancelled one', async () => {
    const [jobs, channel] = [unique('jobs'), unique('stream')];
    await relay.request('PUT', `/channels/${jobs}`, { queue: { ownTasks: true } });
    await relay.publish(jobs, channel);
    const stop = new AbortController();
    const handle = (task) =>
      relay.stream(
        channel,
        (out) => {
          stop.abort();
          return interrupted(out);
        },
        { task },
      );
    await new Relay(server.url, server.token('worker', { receive: [jobs] })).work(jobs, handle, {
      stop: stop.signal,
      stopTimeout: 0,
    });
    assert.equal(await isClosed(channel), false);
  });

  test('a dead letter fails the stream at once', async () => {
    const { stored } = await runTask(() => {
      throw new Nack('', { dead: true });
    });
    assert.deepEqual(stored, [{ attempt: 1 }, { attempt: 1, end: 'failed', error: null }]);
  });

  test('a released task replaces its text too', async () => {
    let runs = 0;
    const { stored } = await runTask((out) => {
      out.write('text');
      if ((runs += 1) === 1) throw new Release();
    });
    assert.deepEqual(
      stored.map(({ attempt, text, end }) => [attempt, text ?? end]),
      [
        [1, undefined],
        [1, 'text'],
        [2, undefined],
        [2, 'text'],
        [2, 'done'],
      ],
    );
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

  test('what a block throws after Stop is swallowed, and logged unless Stop has caused it', async () => {
    const waitFor = (signal) => sleep(PATIENCE_MS, null, { signal });
    const cases = [
      [waitFor, 0],
      [(signal) => Promise.any([waitFor(signal), waitFor(signal)]), 0],
      [
        (signal) =>
          waitFor(signal).catch((cause) => {
            throw new Error('wrapped', { cause });
          }),
        0,
      ],
      [
        (signal) =>
          waitFor(signal).catch(() => {
            throw new Error('cleanup has failed');
          }),
        1,
      ],
    ];
    await Promise.all(
      cases.map(async ([block, warningCount]) => {
        const channel = unique('stream');
        const result = await relay.stream(channel, async (out) => {
          await relay.closeStream(channel);
          await block(out.signal);
        });
        assert.deepEqual([result, warnings(channel).length], [undefined, warningCount]);
      }),
    );
  });

  test('Stop reaches a block that waits through a read, and not only through the next heartbeat', async (t) => {
    const channel = unique('stream');
    const requests = t.mock.method(globalThis, 'fetch');
    await relay.stream(channel, (out) => relay.closeStream(channel).then(() => interrupted(out)));
    const published = requests.mock.calls.filter(
      ({ arguments: [{ method, url }] }) => method === 'POST' && url.includes(`${channel}/messages`),
    );
    assert.equal(published.length, 1);
  });

  test('a Stop before the start skips the block, with a warning', async () => {
    const channel = unique('stream');
    await relay.closeStream(channel);
    assert.equal(await relay.stream(channel, assert.fail), undefined);
    assert.match(warnings(channel).join(), /stopped before/);
  });

  test('a finished stream makes a block throw, and a job run without output', async () => {
    const ends = {
      done: (channel) => relay.request('POST', `/channels/${channel}/close`, { end: 'done' }),
      failed: (channel) => relay.closeStream(channel, { error: undefined }),
    };
    await Promise.all(
      Object.entries(ends).map(async ([reason, end]) => {
        const [early, late, lateJob] = [unique('stream'), unique('stream'), unique('stream')];
        await end(early);
        await assert.rejects(relay.stream(early, assert.fail), { name: 'StreamClosed', reason });
        await assert.rejects(
          relay.stream(late, (out) => end(late).then(() => interrupted(out))),
          { reason },
        );
        await assert.rejects(
          relay.stream(
            early,
            () => {
              throw new Error('own');
            },
            { lastAttempt: true },
          ),
          /own/,
        );
        for (const channel of [early, lateJob]) {
          assert.equal(
            await relay.stream(
              channel,
              async (out) => {
                if (channel === lateJob) await end(channel);
                await until(() => /without output/.test(warnings(channel)), true);
                // This would exceed the limit if it were kept.
                for (let count = 0; count < 3; count += 1) out.write('x'.repeat(4 * 1024 * 1024));
                return out.signal.aborted ? 'interrupted' : 'ran';
              },
              { lastAttempt: false },
            ),
            'ran',
          );
        }
      }),
    );
  });

  test('a dead letter that is retried runs, and its stream stays failed', async () => {
    const [jobs, channel] = [unique('jobs'), unique('stream')];
    let runs = 0;
    const block = (out) => {
      out.write('text');
      if ((runs += 1) === 1) throw new Nack('', { dead: true });
    };
    await relay.publish(jobs, channel);
    await working(
      relay,
      jobs,
      (task) => relay.stream(channel, block, { task }),
      {},
      async () => {
        await until(async () => (await relay.request('GET', `/channels/${jobs}/dead`)).data.length, 1);
        await relay.request('POST', `/channels/${jobs}/dead/all/retry`);
        await until(async () => [runs, await unfinished(jobs)], [2, 0]);
      },
    );
    assert.equal((await read(channel)).status, 'failed');
  });

  test('a rerun replaces the text, and lastAttempt says whether one follows', async () => {
    const channel = unique('stream');
    const fail = (text, lastAttempt) =>
      assert.rejects(
        relay.stream(
          channel,
          (out) => {
            out.write(text);
            throw new Error(text);
          },
          { lastAttempt },
        ),
        { message: text },
      );
    await fail('one', false);
    assert.equal(await isClosed(channel), false);
    await fail('two', true);
    const { status, text, attempt } = await read(channel);
    assert.deepEqual([status, text, attempt], ['failed', 'two', 2]);
  });

  test('closeStream with an error fails the stream, keeps its text, and can be repeated', async () => {
    const channel = unique('stream');
    for (const text of ['one', 'two']) {
      await relay.stream(channel, (out) => assert.fail(out.write(text)), { lastAttempt: false }).catch(() => {});
    }
    for (const error of ['The worker has crashed.', 'again']) await relay.closeStream(channel, { error });
    const { status, text, error } = await read(channel);
    assert.deepEqual([status, text, error], ['failed', 'two', 'The worker has crashed.']);
  });

  test('a stream that loses its messages throws, whichever request shows it', async () => {
    await Promise.all(
      [interrupted, (out) => out.write('more'), (out) => alternate(out, 9), () => {}].map(async (next) => {
        const channel = unique('stream');
        await assert.rejects(
          relay.stream(channel, (out) => relay.deleteChannel(channel).then(() => next(out)), { lastAttempt: false }),
          { reason: 'expired' },
        );
        assert.notEqual((await read(channel)).status, 'done');
      }),
    );
  });

  test('a close whose end cannot be read is not taken for a Stop', async () => {
    const evicted = unique('stream');
    await relay.request('PUT', `/channels/${evicted}`, { history: { ttl: '1s' } });
    await relay.stream(evicted, () => {});
    await until(() => messages(evicted), []);
    await assert.rejects(relay.stream(evicted, assert.fail), { reason: 'unknown' });

    const channel = unique('stream');
    const sendOnly = new Relay(server.url, server.token('ada', { send: [channel] }));
    assert.equal(
      await sendOnly.stream(channel, (out) => relay.closeStream(channel).then(() => out.write('refused'))),
      undefined,
    );
    await assert.rejects(sendOnly.stream(channel, assert.fail), { reason: 'unknown' });
  });

  test('messages that are too large together are sent one by one', async (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-'));
    t.after(() => rmSync(folder, { recursive: true }));
    const config = join(folder, 'wrs.toml');
    writeFileSync(
      config,
      'max-message-size = "512B"\n[namespaces]\nsmall = { pattern = "pub-sub", durable = true, closable = true }',
    );
    const small = await startServer({ config });
    t.after(() => small.stop());
    let refusals = 0;
    const limited = new Relay(small.url, small.apiToken, {
      fetch: async (...parameters) => {
        const response = await fetch(...parameters);
        if (response.status === 413) refusals++;
        return response;
      },
    });
    await limited.stream('small:1', (out) => alternate(out, 30));
    assert.equal(refusals, 1);
    assert.deepEqual(
      (await limited.history('small:1')).map((event) => event.json().index),
      Array.from({ length: 32 }, (_, index) => index),
    );
  });

  test('a stream whose namespace is full still ends', async (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-'));
    t.after(() => rmSync(folder, { recursive: true }));
    const config = join(folder, 'wrs.toml');
    writeFileSync(
      config,
      '[namespaces]\nfull = { pattern = "pub-sub", durable = true, closable = true, maxStorage = "16KiB" }',
    );
    const small = await startServer({ config });
    t.after(() => small.stop());
    const impatient = new Relay(small.url, small.apiToken, { retryFor: 0 });
    await assert.rejects(
      impatient.stream('full:1', async (out) => {
        for (const size of [4000, 200, 1]) {
          await until(
            () => impatient.publish('full:other', 'x'.repeat(size)).catch(({ code }) => code),
            'storage-full',
          );
        }
        // Only a small end is exempt from the limit.
        out.error = 'x'.repeat(10000);
        out.write('refused');
      }),
      { code: 'storage-full' },
    );
    const { end, error } = (await small.relay.history('full:1')).at(-1).json();
    assert.deepEqual([end, error], ['failed', null]);
  });

  test('a lost task aborts the signal, and leaves the stream to the next attempt', async () => {
    const [channel, lease] = [unique('stream'), new AbortController()];
    const task = { attempt: 1, cancelled: lease.signal };
    await assert.rejects(
      relay.stream(
        channel,
        (out) => {
          lease.abort();
          assert.ok(out.signal.aborted);
          out.write('late');
        },
        { task },
      ),
      { name: 'AbortError' },
    );
    await assert.rejects(relay.stream(channel, assert.fail, { task }), { name: 'AbortError' });
    assert.deepEqual([await messages(channel), await isClosed(channel)], [[{ attempt: 1 }], false]);
  });

  test('the stream of a cancelled task is stopped, and not done', async () => {
    const { stored, closed } = await runTask(async (out, { queue, cursor, cancelled }) => {
      await Promise.all([once(cancelled, 'abort'), relay.cancel(queue, cursor)]);
      return 'incomplete';
    });
    assert.deepEqual([stored.filter(({ end }) => end), closed], [[], true]);
  });
});
