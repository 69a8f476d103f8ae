// `wrs-client/backend` against a real server. The Python package has the same cases.
// tests/interop/test_workers.py has the scenarios that all workers share.

import assert from 'node:assert/strict';
import { File } from 'node:buffer';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import http from 'node:http';
import net from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { after, describe, test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { jwtVerify } from 'jose';
import { Webhook } from 'standardwebhooks';
import {
  Nack,
  Relay,
  Release,
  SignatureError,
  signToken,
  verifyAuthorize,
  verifyTask,
  verifyWebhook,
} from '../backend/index.js';
import { PATIENCE_MS, unique, until, working } from './helpers.mjs';

const RELAY_TOKEN = 'the-api-token-of-the-package-tests';
const RELAY_SECRET = 'the-jwt-secret-of-the-package-tests';
const NAMESPACES = {
  room: { pattern: 'pub-sub', history: true, closable: true },
  short: { pattern: 'pub-sub', history: { size: 2 } },
  live: { pattern: 'pub-sub' },
  device: { pattern: 'pub-sub', history: { size: 1 }, wildcards: true },
  hall: { pattern: 'pub-sub', history: true, presence: true },
  jobs: { pattern: 'work-queue', queue: { backoff: '10ms', attempts: 2 } },
};

/** Starts a server with webhooks, which `startServer` does not offer. */
async function startWithHooks() {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-test-'));
  const env = {
    WRS_AUTH: 'true',
    WRS_AUTH_RESOURCES: 'manage',
    WRS_AUTH_TOKEN: RELAY_TOKEN,
    WRS_JWT_SECRET: RELAY_SECRET,
    WRS_NAMESPACES: JSON.stringify(NAMESPACES),
    WRS_DATA_DIR: join(folder, 'data'),
    WRS_HOOKS: 'true',
    WRS_HOOKS_ALLOW: '127.0.0.1/32',
  };
  const child = spawn(process.env.WRS_BIN, ['--port-api', '0', '--port-node', '0'], { env, cwd: folder });
  const closed = once(child, 'close');
  let log = '';
  for (const output of [child.stdout, child.stderr]) {
    output.on('data', (text) => {
      log += text;
    });
  }
  const port = () => /listening on http:\/\/127\.0\.0\.1:(\d+)/.exec(log)?.[1];
  await until(() => Boolean(port()) || child.exitCode !== null, true);
  assert.ok(port(), log);
  const stop = async () => {
    child.kill('SIGKILL');
    await closed;
    rmSync(folder, { recursive: true });
  };
  return [Number(port()), stop];
}

const [RELAY_PORT, stopServer] = await startWithHooks();
const ORIGIN = `http://127.0.0.1:${RELAY_PORT}`;
const relay = new Relay(ORIGIN, RELAY_TOKEN);

const get = async (channel, path = '') => (await relay.request('GET', `/channels/${channel}${path}`)).data;
const state = (channel, ...fields) => get(channel).then((data) => fields.map((field) => data[field]));

async function take(events, count) {
  const taken = [];
  while (taken.length < count) taken.push((await events.next()).value);
  return taken;
}

async function listen(t, server) {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => {
    server.close();
  });
  return `http://127.0.0.1:${server.address().port}`;
}

// A connection to the server that can be cut, or can lose responses.
async function openLine(t, { responsesToDrop = 0 } = {}) {
  const clients = new Set();
  const line = { isUp: true, responsesToDrop };
  line.cut = () => {
    line.isUp = false;
    for (const client of clients) client.destroy();
  };
  line.url = await listen(
    t,
    net.createServer((client) => {
      if (!line.isUp) return void client.resetAndDestroy();
      const server = net.connect(RELAY_PORT, '127.0.0.1');
      clients.add(client);
      for (const end of [client, server]) {
        end
          .on('error', () => {})
          .on('close', () => {
            client.destroy();
            server.destroy();
          });
      }
      client.pipe(server);
      server.on('data', (chunk) => (line.responsesToDrop-- > 0 ? client.destroy() : client.write(chunk)));
    }),
  );
  t.after(line.cut);
  return line;
}

// A URL, and a function that returns the headers and body of the next request to it.
async function endpoint(t) {
  const received = [];
  const url = await listen(
    t,
    http.createServer(async (request, response) => {
      received.push([request.headers, await buffer(request)]);
      response.writeHead(204, { Connection: 'close' }).end();
    }),
  );
  return [url, () => until(() => received.length > 0, true).then(() => received.shift())];
}

describe('wrs-client/backend', { concurrency: true, timeout: 2 * PATIENCE_MS }, () => {
  after(stopServer);

  test('a token has only the given rights', async () => {
    const room = unique('room');
    const token = signToken(RELAY_SECRET, 'ada', { ttl: 60, send: [room], info: { a: 1 }, claims: { org: 'acme' } });
    const { payload } = await jwtVerify(token, Buffer.from(RELAY_SECRET));
    assert.deepEqual(payload, {
      sub: 'ada',
      iat: payload.iat,
      exp: payload.iat + 60,
      org: 'acme',
      wrs: { send: [room], info: { a: 1 } },
    });
    const ada = new Relay(ORIGIN, token);
    assert.ok((await ada.publish(room, 'hello')).cursor);
    await assert.rejects(ada.publish('room:other', 'hello'), { status: 403, code: 'may-not-send' });
    await assert.rejects(ada.follow(room).next(), { status: 403, code: 'may-not-receive' });
  });

  test('messages keep their type, and the loop ends with the stream', async () => {
    const [room, text] = [unique('room'), 'a\r\n\u2028é'.repeat(30000)];
    for (const data of [text, new Uint8Array([9, 0, 255]).subarray(1), { a: [1] }, null]) {
      await relay.publish(room, data, { user: ' zoë', name: 'chat' });
    }
    await relay.closeStream(room);
    const events = [];
    for await (const event of relay.follow(room, { since: 'all' })) events.push(event);
    assert.equal(events.pop().kind, 'closed');
    assert.deepEqual(
      events.map(({ data }) => data),
      [text, Buffer.from([0, 255]), '{"a":[1]}', 'null'],
    );
    assert.deepEqual(
      [events[2].kind, events[2].user, events[2].name, events[2].json()],
      ['message', ' zoë', 'chat', { a: [1] }],
    );
  });

  test('a publish moves to the next node, and is stored once', async (t) => {
    const [room, down, lossy] = [unique('room'), await openLine(t), await openLine(t, { responsesToDrop: 1 })];
    down.cut();
    const { cursor } = await new Relay([down.url, lossy.url], RELAY_TOKEN).publish(room, 'once');
    assert.ok(lossy.responsesToDrop < 0);
    assert.deepEqual(
      (await get(room, '/messages')).map((message) => message.cursor),
      [cursor],
    );
  });

  test('a retry is stored once after more than 10,000 messages of others', async (t) => {
    const [room, line] = [unique('room'), await openLine(t, { responsesToDrop: Infinity })];
    const retried = [undefined, 'own'].map((key) =>
      new Relay(line.url, RELAY_TOKEN, { retryFor: 120 }).publish(room, 'once', { key }),
    );
    await until(async () => (await relay.history(room)).length, 2);
    line.cut();
    await Promise.all(Array.from({ length: 10_100 }, () => relay.publish(room, '')));
    Object.assign(line, { isUp: true, responsesToDrop: 0 });
    assert.deepEqual((await Promise.all(retried)).map(({ cursor }) => cursor.split('-').at(-1)).sort(), ['1', '2']);
  });

  test('a Blob is binary, and what JSON would lose is refused', async () => {
    const room = unique('room');
    for (const data of [
      new Map([[1, 2]]),
      Promise.resolve(1),
      new Error('x'),
      undefined,
      () => {},
      new Blob(['x']).stream(),
      process.stdin,
    ]) {
      await assert.rejects(relay.publish(room, data), TypeError);
    }
    const tagged = Object.assign(new Map([[1, 2]]), { tag: 1 });
    const errors = [new Error('x'), Object.assign(new Error('x'), { code: 'ENOENT' })];
    const opaque = [new ArrayBuffer(1), new DataView(new ArrayBuffer(1)), [1].values(), { *[Symbol.iterator]() {} }];
    for (const lost of [new Set([1]), tagged, Promise.resolve(1), { then() {} }, ...errors, ...opaque]) {
      const refusal = { name: 'TypeError', message: /in "lost"/ };
      await assert.rejects(relay.publish(room, [{ lost }]), refusal);
      await assert.rejects(relay.request('PUT', `/channels/${room}`, { lost }), refusal);
      assert.throws(() => signToken('secret', 'ada', { info: { lost } }), refusal);
    }
    const kept = { date: new Date(0), url: new URL('http://a/'), empty: [{}, Object.create(null)], absent: undefined };
    await relay.publish(unique('room'), kept, { delay: null });
    for (const data of [new Blob([new Uint8Array([0, 255])]), new File(['a'], 'a.txt'), {}, new (class Empty {})()]) {
      await relay.publish(room, data);
    }
    assert.deepEqual(
      (await relay.history(room)).map(({ data }) => data),
      [Buffer.from([0, 255]), Buffer.from('a'), '{}', '{}'],
    );
  });

  test('publishes that are not awaited keep their order despite a lost response, and share requests', async (t) => {
    const [room, line] = [unique('room'), await openLine(t, { responsesToDrop: 1 })];
    const lossy = new Relay(line.url, RELAY_TOKEN);
    const texts = Array.from({ length: 90 }, (_, index) => String(index).repeat(index === 60 ? 20000 : 1));
    const receipts = texts.map((text, index) =>
      lossy.publish(index === 70 ? [unique('room'), room] : room, index === 30 ? new Blob([text]) : text),
    );
    await lossy.closeStream(room);
    const stored = await relay.history(room);
    assert.deepEqual(
      stored.map(({ data }) => String(data)),
      texts,
    );
    assert.deepEqual(
      (await Promise.all(receipts)).map((receipt) => [receipt].flat().at(-1).cursor),
      stored.map(({ cursor }) => cursor),
    );
    assert.ok(line.responsesToDrop > -20, `${1 - line.responsesToDrop} responses`);
  });

  test('a bad message does not fail those that share its request', async () => {
    const [room, other] = [unique('room'), unique('room')];
    const calls = [
      [room, 'a'],
      [room, 'b', { name: 'a b' }],
      [room, 'c'],
      [other, 'd'],
      ['nowhere:1', 'e'],
    ];
    const results = await Promise.allSettled(calls.map((call) => relay.publish(...call)));
    assert.deepEqual(
      results.map(({ reason }) => reason?.status),
      [undefined, 400, undefined, undefined, 404],
    );
    assert.deepEqual(
      (await relay.history(room)).map(({ data }) => data),
      ['a', 'c'],
    );
    assert.deepEqual(
      (await relay.history(other)).map(({ data }) => data),
      ['d'],
    );
  });

  test('a publish to a list retries each channel, and names those that fail', async () => {
    const [room, full] = [unique('room'), unique('jobs')];
    await relay.request('PUT', `/channels/${full}`, { queue: { size: 1 } });
    const { cursor } = await relay.publish(full, 'fills the queue');
    const error = await new Relay(ORIGIN, RELAY_TOKEN, { retryFor: 0 })
      .publish([room, 'nowhere:1', full], 'one')
      .catch((caught) => caught);
    assert.deepEqual(
      [...error.failed].map(([channel, { code }]) => [channel, code]),
      [
        ['nowhere:1', 'no-channel'],
        [full, 'queue-full'],
      ],
    );

    const published = relay.publish([full, room, full], 'two');
    await until(async () => (await relay.history(room)).length, 2);
    await relay.cancel(full, cursor);
    const [task, message, same] = await published;
    assert.deepEqual([(await get(full, `/tasks/${task.cursor}`)).data, same], ['two', task]);
    assert.deepEqual(
      (await relay.history(room)).map((event) => [event.data, event.cursor === message.cursor]),
      [
        ['one', false],
        ['two', true],
      ],
    );
    assert.deepEqual(await relay.publish([], 'nobody'), []);
  });

  test('a list can exceed the limits of one request', async () => {
    for (const [count, size] of [
      [2500, 1],
      [40, 500000],
    ]) {
      assert.equal(
        (
          await relay.publish(
            Array.from({ length: count }, () => unique('live')),
            'x'.repeat(size),
          )
        ).length,
        count,
      );
    }
  });

  test('a numeric group causes no warning on a queue, and a room refuses it', async (t) => {
    const [jobs, warn] = [unique('jobs'), t.mock.method(console, 'warn')];
    await relay.publish(jobs, 'task', { group: 42 });
    assert.ok(!warn.mock.calls.some((call) => call.arguments.join().includes(jobs)));
    await assert.rejects(relay.publish(unique('room'), 'task', { group: 42 }), { code: 'needs-queue' });
  });

  test('history reads all pages, and tells of evicted messages and of the end', async () => {
    const [room, short] = [unique('room'), unique('short')];
    await relay.request('PUT', `/channels/${room}`, { history: { size: 3000 } });
    const texts = Array.from({ length: 2100 }, (_, index) => String(index));
    const receipts = await Promise.all(texts.map((text) => relay.publish(room, text)));
    const read = (channel, since) =>
      relay
        .history(channel, { since })
        .then((history) => [history.map(({ data }) => data), history.hasGap, history.isClosed]);
    assert.deepEqual(await read(room), [texts, false, false]);
    await relay.closeStream(room);
    assert.deepEqual(await read(room, receipts.at(-2).cursor), [['2099'], false, true]);
    const { value: end } = await relay.follow(room).next();
    assert.deepEqual(await read(room, end.cursor), [[], false, true]);
    for (const data of 'abc') await relay.publish(short, data);
    assert.deepEqual(await read(short), [['b', 'c'], true, false]);
  });

  test('follow reports evicted messages as a gap', async () => {
    const short = unique('short');
    for (const data of 'abcde') await relay.publish(short, data);
    const events = relay.follow(short, { since: 'all' });
    assert.deepEqual(
      (await take(events, 3)).map(({ lost, data }) => lost ?? data),
      [3, 'd', 'e'],
    );
    await events.return();
  });

  test('open subscribes before the first iteration, or fails like a request', async (t) => {
    const [room, name, down] = [unique('room'), unique('feed'), await openLine(t)];
    await relay.createFeed(name, [room]);
    const [events, unused, feed] = await Promise.all([
      relay.follow(room).open(),
      relay.follow(room).open(),
      relay.followFeed(name, { since: 'now' }).open(),
    ]);
    await relay.publish(room, 'after open');
    await until(async () => (await relay.history(name)).length, 1);
    for (const source of [events, feed[Symbol.asyncIterator]()]) {
      assert.equal((await source.next()).value.data, 'after open');
      await source.return();
    }
    await unused.return();
    await until(() => state(room, 'clients'), [0]);
    await assert.rejects(relay.follow('nowhere:1').open(), { code: 'no-channel' });
    down.cut();
    await assert.rejects(new Relay(down.url, RELAY_TOKEN, { retryFor: 0.2 }).follow(room).open(), { status: 0 });
  });

  test('a POST is repeated after the 503 of wrs, and not after that of a proxy', async (t) => {
    for (const [type, body, wanted] of [
      ['text/html', 'Service Unavailable', 1],
      ['application/problem+json', '{"message":"No leader."}', 2],
    ]) {
      let requests = 0;
      const url = await listen(
        t,
        http.createServer((_, response) => {
          if ((requests += 1) === 1) response.writeHead(503, { 'Content-Type': type, Connection: 'close' }).end(body);
          else response.writeHead(204, { Connection: 'close' }).end();
        }),
      );
      const isUncertain = await new Relay(url).request('POST', '/channels').then(
        () => false,
        (error) => error.isUncertain,
      );
      assert.deepEqual([requests, isUncertain], [wanted, wanted === 1]);
    }
  });

  test('an error tells whether the request may have taken effect', async (t) => {
    // Nothing can listen on the local port of an open connection.
    const holder = net
      .connect({ port: RELAY_PORT, host: '127.0.0.1', localAddress: '127.0.0.1' })
      .on('error', () => {});
    await once(holder, 'connect');
    t.after(() => holder.destroy());
    const down = new Relay(`http://127.0.0.1:${holder.localPort}`, RELAY_TOKEN, { retryFor: 0.2 });
    await assert.rejects(down.publish('room:1', 'hello'), { status: 0, code: 'unreachable', isUncertain: false });
    const lossy = new Relay((await openLine(t, { responsesToDrop: 1 })).url, RELAY_TOKEN);
    await assert.rejects(lossy.request('POST', '/channels', { pattern: 'echo' }), { isUncertain: true });
  });

  test('follow resumes exactly, or reports a gap', async (t) => {
    const [room, line] = [unique('short'), await openLine(t)];
    await relay.publish(room, '0');
    const events = new Relay(line.url, RELAY_TOKEN).follow(room, { since: 'all' });
    assert.equal((await events.next()).value.data, '0');
    for (const [missed, wanted] of [
      ['12', ['1', '2']],
      ['34567', [3, '6', '7']],
    ]) {
      line.cut();
      for (const data of missed) await relay.publish(room, data);
      line.isUp = true;
      assert.deepEqual(
        (await take(events, wanted.length)).map(({ lost, data }) => lost ?? data),
        wanted,
      );
    }
    await events.return();
    await until(() => state(room, 'clients'), [0]);
  });

  test('a wildcard starts with a snapshot, and gets another after a reconnect', async (t) => {
    const [site, line] = [`${unique('device')}+`, await openLine(t)];
    const [one, two] = [`${site}:1`, `${site}:2`];
    for (const data of ['old', 'latest']) await relay.publish(one, data);
    const events = new Relay(line.url, RELAY_TOKEN).follow(`${site}:*`, { since: '-1' });
    const expect = async (...wanted) =>
      assert.deepEqual(
        (await take(events, wanted.length)).map(({ kind, channel, data }) => [kind, channel, data]),
        wanted,
      );
    await expect(['message', one, 'latest'], ['synced', null, '']);
    await relay.publish(two, 'live');
    await expect(['message', two, 'live']);
    await relay.request('DELETE', `/channels/${one}`);
    await expect(['removed', one, '']);
    line.cut();
    await relay.publish(two, 'missed');
    line.isUp = true;
    await expect(['gap', null, ''], ['message', two, 'missed'], ['synced', null, '']);
    await events.return();
    await assert.rejects(relay.follow('live:*').next(), { code: 'needs-wildcards' });
  });

  test('without a history, a reconnect is a gap, and a deletion is an error', async (t) => {
    const [room, line] = [unique('live'), await openLine(t)];
    await relay.request('PUT', `/channels/${room}`, {});
    const events = new Relay(line.url, RELAY_TOKEN).follow(room);
    const first = events.next();
    await until(() => state(room, 'clients'), [1]);
    await relay.publish(room, 'hello');
    assert.equal((await first).value.data, 'hello');
    line.cut();
    line.isUp = true;
    const [{ kind, lost }] = await take(events, 1);
    assert.deepEqual([kind, lost], ['gap', null]);
    await relay.request('DELETE', `/channels/${room}`);
    await assert.rejects(events.next(), { status: 404 });
  });

  test('stop ends an idle loop', async () => {
    const [room, stop] = [unique('room'), new AbortController()];
    await relay.publish(room, 'earlier');
    const next = relay.follow(room, { stop: stop.signal }).next();
    await until(() => state(room, 'clients'), [1]);
    stop.abort();
    assert.equal((await next).done, true);
  });

  test('return ends a loop that is waiting for an event', async () => {
    const [room, feed] = [unique('room'), unique('feed')];
    await relay.publish(room, 'earlier');
    await relay.createFeed(feed, [unique('room')]);
    for (const [channel, events] of [
      [room, relay.follow(room)],
      [feed, relay.followFeed(feed)[Symbol.asyncIterator]()],
    ]) {
      const next = events.next();
      await until(() => state(channel, 'clients'), [1]);
      await events.return();
      assert.equal((await next).done, true);
      await until(() => state(channel, 'clients'), [0]);
    }
  });

  test('a worker acks, nacks and keeps to its concurrency', async () => {
    const [jobs, attempts] = [unique('jobs'), []];
    for (const data of ['pair', 'pair', 'flaky', 'broken', 'hopeless']) await relay.publish(jobs, data);
    let leased;
    await working(
      relay,
      jobs,
      async ({ data, attempt }) => {
        attempts.push(`${data} ${attempt}`);
        if (data === 'pair') return (leased ??= state(jobs, 'leased'));
        if (data === 'hopeless') throw new Nack('no such user', { dead: true });
        if (data === 'broken' || attempt === 1) throw new Error('é'.repeat(2000));
      },
      { concurrency: 2 },
      () => until(() => state(jobs, 'ready', 'delayed', 'leased', 'dead'), [0, 0, 0, 2]),
    );
    assert.deepEqual(
      [await leased, attempts.sort()],
      [[2], ['broken 1', 'broken 2', 'flaky 1', 'flaky 2', 'hopeless 1', 'pair 1', 'pair 1']],
    );
    assert.deepEqual(
      (await get(jobs, '/dead')).map(({ error }) => error),
      [`Error: ${'é'.repeat(508)}`, 'no such user'],
    );
  });

  test('a released task keeps its attempt and its place in the group', async () => {
    const [jobs, attempts] = [unique('jobs'), []];
    for (const data of ['first', 'second']) await relay.publish(jobs, data, { group: 'acme' });
    await working(
      relay,
      jobs,
      ({ group, data, attempt }) => {
        if (attempts.push(`${group} ${data} ${attempt}`) === 1) throw new Release({ delay: 0.1 });
      },
      { concurrency: 2 },
      () => until(() => attempts, ['acme first 1', 'acme first 1', 'acme second 1']),
    );
  });

  test('a cancel reaches the handler', async () => {
    const jobs = unique('jobs');
    const receipt = await relay.publish(jobs, 'slow');
    let signal;
    await working(
      relay,
      jobs,
      async ({ cursor, cancelled }) => {
        signal = cancelled;
        await Promise.all([once(cancelled, 'abort'), relay.cancel(jobs, cursor)]);
      },
      { lease: 1 },
      () => until(() => signal?.aborted, true),
    );
    assert.deepEqual(await state(jobs, 'ready', 'delayed', 'leased', 'dead'), [0, 0, 0, 0]);
    assert.equal(await relay.cancel(jobs, receipt.cursor), false);
  });

  test('a deleted channel is reported as gone the second time', async () => {
    const jobs = unique('jobs');
    await relay.publish(jobs, 'task');
    assert.deepEqual([await relay.deleteChannel(jobs), await relay.deleteChannel(jobs)], [true, false]);
  });

  test('a pushed task is verified', async (t) => {
    const [jobs, [url, next]] = [unique('jobs'), await endpoint(t)];
    const { cursor } = await relay.publish(jobs, { a: 1 }, { group: 'acme' });
    const { secret } = await relay.request('POST', `/channels/${jobs}/hooks`, { url, verify: false });
    const task = verifyTask(secret, ...(await next()));
    assert.deepEqual([task.cursor, task.json(), task.group, task.attempt], [cursor, { a: 1 }, 'acme', 1]);
  });

  test('a mistake in the call of work uses no attempt', async () => {
    const [jobs, attempts] = [unique('jobs'), []];
    await relay.publish(jobs, 'task');
    for (const rest of [
      [],
      [class {}],
      [function* handle() {}],
      [() => {}, { lease: '30' }],
      [() => {}, { stopTimeout: NaN }],
      [() => {}, { stop: new AbortController() }],
    ]) {
      await assert.rejects(relay.work(jobs, ...rest), TypeError);
    }
    for (const options of [{ timeLimit: 0 }, { timeLimit: '0s' }, { stopTimeout: -1 }]) {
      await assert.rejects(
        relay.work(jobs, () => {}, options),
        RangeError,
      );
    }
    await working(
      relay,
      jobs,
      ({ attempt }) => {
        if (attempts.push(attempt) === 1) throw new Release();
      },
      {},
      () => until(() => attempts, [1, 1]),
    );
  });

  for (const [title, setup, wanted] of [
    ['a server in the same process still ends at SIGTERM', '', [null, 'SIGTERM']],
    [
      'a program with its own signal handler decides when it ends',
      'process.once("SIGTERM", () => setTimeout(() => server.close(), 13000));',
      [0, null],
    ],
  ]) {
    test(title, async (t) => {
      const jobs = unique('jobs');
      await relay.publish(jobs, 'task');
      const worker = spawn(process.execPath, [
        '--input-type=module',
        '-e',
        `
        import { createServer } from 'node:http';
        import { Relay } from '${new URL('../backend/index.js', import.meta.url)}';
        const server = createServer().listen(0, '127.0.0.1');
        ${setup}
        new Relay('${ORIGIN}', '${RELAY_TOKEN}').work('${jobs}', () => {
          process.kill(process.pid, 'SIGTERM');
          return new Promise((resolve) => setTimeout(resolve, 200));
        });`,
      ]);
      t.after(() => worker.kill('SIGKILL'));
      assert.deepEqual(await once(worker, 'exit'), wanted);
      assert.deepEqual(await state(jobs, 'ready', 'delayed', 'leased'), [0, 0, 0]);
    });
  }

  test('a webhook is verified', async (t) => {
    const [room, [url, next]] = [unique('room'), await endpoint(t)];
    await relay.publish(room, Buffer.from([255]), { user: 'ada' });
    await relay.publish(room, 'two');
    const { secret } = await relay.request('POST', `/channels/${room}/hooks`, {
      url,
      verify: false,
      since: 'all',
      batch: { size: 2 },
    });
    const events = verifyWebhook(secret, ...(await next()));
    assert.deepEqual(
      events.map(({ kind, user, data }) => [kind, user, data]),
      [
        ['message', 'ada', Buffer.from([255])],
        ['message', null, 'two'],
      ],
    );
    await relay.closeStream(room);
    assert.deepEqual(
      verifyWebhook(secret, ...(await next())).map(({ kind }) => kind),
      ['closed'],
    );
  });

  test('only a current request with the right signature and type is accepted', () => {
    const secret = `whsec_${btoa('a secret of at least 24 bytes')}`;
    const body = JSON.stringify({
      type: 'authorize',
      data: { user: 'ada', claims: {}, channels: ['room:1', 'room:2'] },
    });
    const headers = (age = 0) => {
      const at = Math.floor(Date.now() / 1000) - age;
      return {
        'Webhook-Id': '1',
        'Webhook-Timestamp': String(at),
        'Webhook-Signature': `v1,old ${new Webhook(secret).sign('1', new Date(at * 1000), body)}`,
      };
    };
    const asked = verifyAuthorize(secret, new Headers(headers()), body);
    assert.deepEqual(
      [asked.user, asked.grant(['room:2', 'room:3'], ['receive'])],
      ['ada', { may: { 'room:2': ['receive'] } }],
    );
    assert.equal(verifyAuthorize(secret, headers(), Buffer.from(body)).user, 'ada');
    for (const wrong of [
      {},
      headers(400),
      headers(-400),
      { ...headers(), 'Webhook-Id': '2' },
      { ...headers(), 'Webhook-Signature': 'v1,é' },
    ]) {
      assert.throws(() => verifyAuthorize(secret, wrong, body), SignatureError);
    }
    assert.throws(() => verifyAuthorize(secret, headers(), body.replace('ada', 'eve')), SignatureError);
    assert.throws(() => verifyWebhook(secret, headers(), body), SignatureError);
    assert.throws(() => verifyAuthorize(secret, headers(), JSON.parse(body)), /as it arrived/);
  });

  test('a feed keeps its occupancy across a gap', async (t) => {
    const [name, hall, line] = [unique('feed'), unique('hall'), await openLine(t)];
    const [one, two] = [`${hall}:1`, `${hall}:2`];
    const plain = (occupancy) =>
      Object.fromEntries([...occupancy].map(([channel, users]) => [channel, Object.fromEntries(users)]));
    const subscribe = (user, channel) => {
      const stop = new AbortController();
      new Relay(ORIGIN, signToken(RELAY_SECRET, user, { receive: ['hall:*'], info: { name: user } }))
        .follow(channel, { since: 'now', stop: stop.signal })
        .next()
        .catch(assert.ifError);
      t.after(() => stop.abort());
      return stop;
    };
    await relay.createFeed(name, [`${hall}:*`], {
      events: ['message', 'occupancy', 'presence'],
      durable: false,
      history: { size: 4 },
    });
    const ada = subscribe('ada', one);
    await until(() => relay.occupancy(name).then(plain), { [one]: { ada: { name: 'ada' } } });
    const feed = new Relay(line.url, RELAY_TOKEN).followFeed(name, { since: 'now' });
    const events = feed[Symbol.asyncIterator]();
    t.after(() => events.return());
    assert.deepEqual(
      [(await take(events, 1))[0].kind, plain(feed.occupancy)],
      ['resync', { [one]: { ada: { name: 'ada' } } }],
    );

    line.cut();
    subscribe('bob', two);
    await until(async () => (await get(name, '/messages')).some(({ user }) => user === 'bob'), true);
    const sources = [];
    for (const data of 'abcd') sources.push([`${hall}:3`, (await relay.publish(`${hall}:3`, data)).cursor]);
    await until(async () => (await get(name, '/messages')).map(({ data }) => data), [...'abcd']);
    line.isUp = true;
    assert.deepEqual(
      (await take(events, 2)).map(({ kind }) => kind),
      ['gap', 'resync'],
    );
    assert.deepEqual(plain(feed.occupancy), { [one]: { ada: { name: 'ada' } }, [two]: { bob: { name: 'bob' } } });
    assert.deepEqual(
      (await take(events, 4)).map(({ source }) => [source.channel, source.cursor]),
      sources,
    );

    const eve = subscribe('eve', two);
    assert.deepEqual(
      [(await take(events, 1))[0].info, [...feed.occupancy.get(two).keys()]],
      [{ name: 'eve' }, ['bob', 'eve']],
    );
    ada.abort();
    eve.abort();
    while (!isDeepStrictEqual(plain(feed.occupancy), { [two]: { bob: { name: 'bob' } } })) await events.next();
  });

  test('a feed of messages has no resync', async () => {
    const [name, room] = [unique('feed'), unique('room')];
    await relay.createFeed(name, [room]);
    await relay.publish(room, 'hello', { user: 'ada' });
    for await (const { kind, source, user, data } of relay.followFeed(name)) {
      assert.deepEqual([kind, source.channel, user, data], ['message', room, 'ada', 'hello']);
      break;
    }
  });
});
