// The keys and retries of `wrs-client/backend`, against a server that follows a script. The Python package has the same cases.

import assert from 'node:assert/strict';
import crypto from 'node:crypto';
import { once } from 'node:events';
import fs from 'node:fs';
import http from 'node:http';
import { syncBuiltinESMExports } from 'node:module';
import { json } from 'node:stream/consumers';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Relay } from '../backend/index.js';
import { PATIENCE_MS } from './helpers.mjs';

const NUMBERED = /^~([\w-]{22})\.(0|[1-9]\d*)\.(0|[1-9]\d*)$/;
const SIXTY = [...Array(60).keys()];

const lose = (response) => response.destroy();
const refuse = (status, code) => (response) =>
  response
    .writeHead(status, { 'Content-Type': 'application/problem+json' })
    .end(JSON.stringify({ message: 'No.', code }));
const page = (status) => (response) => response.writeHead(status).end('<html>');
const results = (result) => (response, messages) =>
  response.end(
    JSON.stringify({
      message: 'No.',
      data: messages.flatMap(({ channels }) => channels.map(() => result)),
    }),
  );
const store = results({ status: 200, cursor: 'a-1' });

async function listen(t, handler) {
  const server = http.createServer(handler);
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/** Responds with each of `script`, and then stores everything. */
async function scripted(t, script, options) {
  const requests = [];
  const url = await listen(t, async (request, response) => {
    const { messages } = await json(request);
    requests.push({
      query: Object.fromEntries(new URL(request.url, 'http://localhost').searchParams),
      keys: messages.map(({ key }) => key),
    });
    (script.shift() ?? store)(response, messages);
  });
  return { relay: new Relay(url, 'token', options), requests };
}

const publishersOf = (requests) => requests.flatMap(({ keys }) => keys.map((key) => NUMBERED.exec(key)[1]));

/** Stops the wall clock, and returns a function that moves it by some seconds. */
function stopWallClock(t) {
  let time = Date.now();
  t.mock.method(Date, 'now', () => time);
  return (seconds) => {
    time += seconds * 1000;
  };
}

function mockBuiltin(t, module, name, replacement) {
  const { mock } = t.mock.method(module, name, replacement);
  syncBuiltinESMExports();
  t.after(() => {
    mock.restore();
    syncBuiltinESMExports();
  });
}

test('calls that follow each other share a publisher, and concurrent batches do not', async (t) => {
  stopWallClock(t);
  const { relay, requests } = await scripted(t, []);
  await relay.publish('a', 'first');
  await relay.publish('b', 'own', { key: 'invoice-1' });
  await relay.publish(['a', 'b'], 'second');
  const [, publisher] = NUMBERED.exec(requests[0].keys[0]);
  assert.deepEqual(
    requests,
    [`~${publisher}.0.0`, 'invoice-1', `~${publisher}.1.1`].map((key) => ({
      query: { keys: 'strict', errors: 'each' },
      keys: [key],
    })),
  );
  await Promise.all([relay.publish('a', 'third'), relay.publish('b', 'third')]);
  assert.equal(
    new Set(
      requests
        .flatMap(({ keys }) => keys)
        .map((key) => NUMBERED.exec(key)?.[1])
        .filter(Boolean),
    ).size,
    2,
  );
});

test('all idle publishers are discarded when the wall clock has moved by over five seconds', async (t) => {
  const move = stopWallClock(t);
  const { relay, requests } = await scripted(t, []);
  const counts = [];
  for (const seconds of [0, 5, 5, 6, -6]) {
    move(seconds);
    await Promise.all([relay.publish('a', ''), relay.publish('b', '')]);
    counts.push(new Set(publishersOf(requests)).size);
  }
  assert.deepEqual(counts, [2, 2, 2, 4, 6]);
});

test('a publisher that was borrowed during a snapshot serves only the retries of its call', async (t) => {
  const move = stopWallClock(t);
  const { relay, requests } = await scripted(t, [
    (response) => {
      move(6);
      lose(response);
    },
  ]);
  for (const text of ['during', 'after']) await relay.publish('a', text);
  const [first, retry, next] = publishersOf(requests);
  assert.deepEqual([retry === first, next === first], [true, false]);
});

test('processes whose generators have the same state draw different publishers and writers', async (t) => {
  mockBuiltin(t, crypto, 'randomBytes', (size) => Buffer.alloc(size));
  const [publishers, writers] = [new Set(), new Set()];
  let cursor = 0;
  const url = await listen(t, async (request, response) => {
    if (request.method === 'GET') return refuse(403)(response);
    publishers.add(NUMBERED.exec(request.headers['idempotency-key'])[1]);
    writers.add((await json(request)).writer);
    return response.end(JSON.stringify({ data: { cursor: `q8Zt1LmC-${(cursor += 2)}` } }));
  });
  for (const relay of [new Relay(url), new Relay(url)]) await relay.stream('stream:1', () => {});
  assert.deepEqual([publishers.size, writers.size], [2, 2]);
});

test('publishers are still random without the device of the kernel', async (t) => {
  const { relay, requests } = await scripted(t, []);
  mockBuiltin(t, fs, 'openSync', () => {
    throw new Error('no such file');
  });
  await Promise.all([relay.publish('a', ''), relay.publish('b', '')]);
  assert.equal(new Set(publishersOf(requests)).size, 2);
});

for (const [name, calls] of [
  ['namespace', ['news:1', 'room:1']],
  ['namespace in a list', [['news:1', 'room:1']]],
  ['id', ['slow-id', 'healthy-id']],
]) {
  test(`a slow ${name} holds up no other`, { timeout: PATIENCE_MS }, async (t) => {
    const [slow, healthy] = calls.flat();
    let recover;
    const recovered = new Promise((resolve) => {
      recover = resolve;
    });
    const respond = async (response, messages) => {
      if (messages.some(({ channels }) => channels.includes(slow))) await recovered;
      store(response, messages);
    };
    const { relay, requests } = await scripted(t, Array(3).fill(respond), { retryFor: 0 });
    await Promise.all([
      ...calls.map((channels) => relay.publish(channels, 'one')),
      setImmediate()
        .then(() => relay.publish(healthy, 'two'))
        .then(recover),
    ]);
    assert.equal(new Set(requests.flatMap(({ keys }) => keys)).size, 3);
  });
}

test('many ids take a limited number of requests, and a mixed list keeps the order of its receipts', async (t) => {
  const echo = (response, messages) =>
    response.end(
      JSON.stringify({ data: messages.flatMap(({ channels }) => channels.map((cursor) => ({ status: 200, cursor }))) }),
    );
  const { relay, requests } = await scripted(t, Array(100).fill(echo));
  await Promise.all(Array.from({ length: 50 }, (_, index) => relay.publish(`id${index}`, '')));
  assert.equal(requests.splice(0).length, 33);
  const list = ['room:1', 'id1', 'user:1', 'room:2', 'id2'];
  assert.deepEqual(
    [(await relay.publish(list, new Blob(['text']))).map(({ cursor }) => cursor), requests.length],
    [list, 3],
  );
});

test('channels share requests of at most 16 KiB, and each call gets its own receipt', async (t) => {
  const sizes = [];
  const echo = (response, messages) => {
    sizes.push(JSON.stringify(messages).length);
    response.end(
      JSON.stringify({
        data: messages.map(({ channels, data }) => ({ status: 200, cursor: `${channels[0]}-${data.length}` })),
      }),
    );
  };
  const { relay } = await scripted(t, Array(100).fill(echo));
  const receipts = await Promise.all(
    Array.from({ length: 200 }, (_, index) => relay.publish(`room:${index % 100}`, 'x'.repeat(index))),
  );
  assert.deepEqual(
    receipts.map(({ cursor }) => cursor),
    Array.from({ length: 200 }, (_, index) => `room:${index % 100}-${index}`),
  );
  assert.equal(sizes.length, 3);
  assert.ok(Math.max(...sizes) <= 16 * 1024, String(sizes));
});

/**
 * Publishes 60 messages of 10 kB at once. `fault` may return another response to a request, given the numbers of its messages.
 * The clock advances only by `uploadMs` for each message that is sent.
 */
async function publishLarge(t, fault, { uploadMs = 1, ...options } = {}) {
  const stored = [];
  const lastRequests = [];
  let time = performance.now();
  t.mock.method(performance, 'now', () => time);
  const respond = (response, messages) => {
    const numbers = messages.map(({ data }) => Number(data));
    time += numbers.length * uploadMs;
    for (const number of numbers) lastRequests[number] = requests.length;
    const action = fault(numbers) || store;
    if (action === store) stored.push(...numbers);
    action(response, messages);
  };
  const { relay, requests } = await scripted(t, Array(200).fill(respond), options);
  // The calls that have waited for a request after their own.
  const late = [];
  const publish = (number) =>
    relay
      .publish('room:a', String(number).padEnd(10_000))
      .finally(() => lastRequests[number] < requests.length && late.push(number));
  const settled = await Promise.allSettled(SIXTY.map(publish));
  return { stored, late, errors: settled.map(({ reason }) => reason), counts: requests.map(({ keys }) => keys.length) };
}

test('60 messages of 10 kB for one channel take five requests', async (t) => {
  const { stored, counts } = await publishLarge(t, () => false);
  assert.deepEqual([stored, counts], [SIXTY, [1, 6, 18, 25, 10]]);
});

for (const [uploadMs, countMax] of [
  [1200, 1],
  [450, 4],
]) {
  test(`requests stay small on a link that takes ${uploadMs} ms per message`, async (t) => {
    const { stored, counts } = await publishLarge(t, () => false, { uploadMs });
    assert.deepEqual([stored, Math.max(...counts)], [SIXTY, countMax]);
  });
}

test('the failure of a small request does not fail the messages that wait behind it', async (t) => {
  const { stored } = await publishLarge(t, ([first]) => first === 0 && refuse(503), { retryFor: 0 });
  assert.deepEqual(stored, SIXTY.slice(1));
});

test('a 413 halves the batch, and all later ones', async (t) => {
  const { stored, counts } = await publishLarge(t, ({ length }) => length > 8 && refuse(413));
  assert.deepEqual([stored, counts], [SIXTY, [1, 6, 18, 9, 4, 4, 1, 4, 4, 1, 4, 4, 4, 4, 4, 4, 1, 4, 4, 2]]);
});

for (const status of [400, 413]) {
  test(`a message of a large batch that causes ${status} fails alone`, async (t) => {
    const { stored, errors, counts } = await publishLarge(t, (numbers) => numbers.includes(7) && refuse(status));
    assert.deepEqual([stored, errors[7].status], [SIXTY.filter((number) => number !== 7), status]);
    assert.deepEqual(counts.slice(-2), [25, 10], 'later batches have shrunk');
  });
}

for (const retryFor of [30, 0]) {
  test(`the second half of a batch does not overtake the first, with retryFor ${retryFor}`, async (t) => {
    const faults = [refuse(413), refuse(504)];
    const { stored, errors } = await publishLarge(t, ([first]) => first === 25 && faults.shift(), { retryFor });
    assert.deepEqual(
      stored,
      SIXTY.filter((number) => retryFor || number < 25 || number >= 50),
    );
    assert.deepEqual(
      [errors[36]?.isUncertain, errors[37]?.isUncertain],
      retryFor ? [undefined, undefined] : [true, false],
    );
  });
}

const refuseLast = (response, { length }) =>
  response.end(
    JSON.stringify({ data: Array.from({ length }, (_, index) => ({ status: index < length - 1 ? 200 : 503 })) }),
  );

for (const [what, fault, retryFor] of [
  ['succeeds', false],
  ['is lost', lose],
  ['is halved', refuse(413)],
  ['is stored in part', refuseLast],
  ['fails', refuse(503), 0],
]) {
  test(`no call waits for later messages if a request ${what}`, async (t) => {
    const faults = [fault];
    const { late } = await publishLarge(t, ([first]) => first === 1 && faults.shift(), { retryFor });
    assert.deepEqual(late, []);
  });
}

for (const size of [10, 10_000]) {
  test(`a call of ${size} bytes does not end while an earlier one of its channel awaits a retry`, async (t) => {
    const refuseFirst = (response) => response.end(JSON.stringify({ data: [{ status: 503 }, { status: 200 }] }));
    const { relay, requests } = await scripted(t, [store, refuseFirst]);
    // A fast first request lets the other two messages share the second.
    const time = performance.now();
    t.mock.method(performance, 'now', () => time);
    const calls = [16_250, size, size].map((length) => relay.publish('room:a', 'x'.repeat(length)));
    await calls.at(-1);
    assert.deepEqual(
      requests.map(({ keys }) => keys.length),
      [1, 2, 1],
    );
  });
}

test('calls end in order when a retry in several requests skips a stored message', async (t) => {
  const storeSecond = (response) =>
    response.end(JSON.stringify({ data: [503, 200, 503, 503, 503].map((status) => ({ status })) }));
  const { relay, requests } = await scripted(t, [store, storeSecond]);
  // A fast first request lets the other messages share the second.
  const time = performance.now();
  t.mock.method(performance, 'now', () => time);
  const ended = [];
  const lengths = [16_000, ...Array(5).fill(7000)];
  await Promise.all(
    lengths.map((length, index) => relay.publish('room:a', 'x'.repeat(length)).then(() => ended.push(index))),
  );
  assert.deepEqual(
    requests.map(({ keys }) => keys.length),
    [1, 5, 2, 2],
  );
  assert.deepEqual(ended, [0, 1, 2, 3, 4, 5]);
});

test('a large batch is retried in small requests', async (t) => {
  const faults = [lose];
  const { stored, counts } = await publishLarge(t, ([first]) => first === 25 && faults.shift());
  assert.deepEqual([stored, counts], [SIXTY, [1, 6, 18, 25, ...Array(25).fill(1), 10]]);
});

test('a large batch is retried for longer than retryFor while it advances', async (t) => {
  // Seven messages of one batch are refused once each. Their backoffs grow beyond the limit.
  const refused = new Set();
  const fault = ([first]) => first >= 25 && first < 32 && !refused.has(first) && refused.add(first) && refuse(503);
  const { stored } = await publishLarge(t, fault, { retryFor: 1 });
  assert.deepEqual(stored, SIXTY);
});

/** Publishes 150 kB on a fake clock. `stateOf` gets a node's name and the seconds so far. Returns the error, if any, and the seconds taken. */
async function publishDuringOutage(t, nodes, retryFor, stateOf) {
  const startedAt = performance.now();
  let seconds = 0;
  t.mock.method(performance, 'now', () => startedAt + seconds * 1000);
  async function fetch({ url }) {
    const { hostname, pathname } = new URL(url);
    const state = stateOf(hostname, seconds);
    if (state === 'up') return Response.json({ keys: 'strict', data: [{ status: 200, cursor: 'a-1' }] });
    // A refusal stands for its backoff too, which does not move this clock.
    seconds += state === 'silent' && pathname !== '/healthz' ? 20 : 5;
    throw Object.assign(new Error(state), state === 'down' && { code: 'ECONNREFUSED' });
  }
  const relay = new Relay(
    nodes.map((node) => `http://${node}`),
    'token',
    { retryFor, fetch },
  );
  const error = await relay.publish('room:a', 'x'.repeat(150_000)).then(
    () => null,
    (caught) => caught,
  );
  return { error, seconds };
}

test('one timeout of a large publish extends its retries only once', async (t) => {
  const stateOf = (node, seconds) => (seconds ? (seconds < 45 ? 'down' : 'up') : 'silent');
  const { error, seconds } = await publishDuringOutage(t, ['a'], 30, stateOf);
  assert.deepEqual([error?.isUncertain, seconds], [true, 40]);
});

test('the time for an upload and a probe of a silent node does not prevent the retry on another', async (t) => {
  assert.deepEqual(await publishDuringOutage(t, ['a', 'b'], 20, (node) => (node === 'a' ? 'silent' : 'up')), {
    error: null,
    seconds: 25,
  });
});

test('a large publish to a silent node ends after two attempts', async (t) => {
  const { error, seconds } = await publishDuringOutage(t, ['a'], 30, () => 'silent');
  assert.deepEqual([error?.isUncertain, seconds], [true, 50]);
});

test('a channel that is retried holds up no other channel of its request, and keeps its order', async (t) => {
  const stored = [];
  let isFull = true;
  const respond = (response, messages) => {
    const accepts = ({ channels }) => !(isFull && channels[0] === 'jobs:full');
    stored.push(...messages.filter(accepts).map(({ data }) => data));
    response.end(
      JSON.stringify({
        data: messages.map((message) => (accepts(message) ? { status: 200 } : { status: 429, code: 'queue-full' })),
      }),
    );
  };
  const { relay, requests } = await scripted(t, Array(1000).fill(respond), { retryFor: 600 });
  const first = relay.publish('jobs:full', 'first');
  await relay.publish('jobs:other', 'a');
  const second = relay.publish('jobs:full', 'second');
  await relay.publish('jobs:other', 'b');
  isFull = false;
  await Promise.all([first, second]);
  assert.deepEqual([requests[0].keys.length, stored], [2, ['a', 'b', 'first', 'second']]);
});

test('after a shared request is lost, each channel resends its own key, apart from new messages', async (t) => {
  let hasRetried = false;
  const noteRetry = (response, messages) => {
    hasRetried ||= messages.some(({ data }) => data === 'lost');
    store(response, messages);
  };
  const { relay, requests } = await scripted(t, [lose, ...Array(100_000).fill(noteRetry)]);
  const lost = Promise.all([relay.publish('room:a', 'lost'), relay.publish('room:b', 'lost')]);
  while (!requests.length) await setImmediate();
  while (!hasRetried) await relay.publish('room:c', 'new');
  await lost;
  const [first, ...later] = requests;
  const resent = later.filter(({ query }) => query.resent);
  assert.deepEqual(resent.map(({ keys }) => keys).sort(), first.keys.map((key) => [key]).sort());
});

test('a burst never gets more than 255 above its floor', async (t) => {
  stopWallClock(t);
  const { relay, requests } = await scripted(t, []);
  await Promise.all(Array.from({ length: 700 }, () => relay.publish('a', '')));
  const numbers = requests.flatMap(({ keys }) => keys.map((key) => NUMBERED.exec(key).slice(2).map(Number)));
  assert.deepEqual(
    numbers.map(([sequence]) => sequence),
    [...Array(700).keys()],
  );
  assert.ok(numbers.every(([sequence, floor]) => floor <= sequence && sequence <= floor + 255));
  assert.ok(requests.every(({ keys }) => keys.every((key) => NUMBERED.exec(key)[3] === NUMBERED.exec(keys[0])[2])));
  assert.ok(requests.length < 10);
});

for (const key of [undefined, 'own']) {
  test(`only the attempts after an uncertain one are resent, with the same ${key ?? 'numbered'} key`, async (t) => {
    const warn = t.mock.method(console, 'warn', () => {});
    const { relay, requests } = await scripted(t, [refuse(503), lose, refuse(503)]);
    await relay.publish('a', 'text', { key });
    assert.equal(new Set(requests.flatMap(({ keys }) => keys)).size, 1);
    const [first, second, third, fourth] = requests.map(({ query }) => query.resent);
    assert.deepEqual([first, second, warn.mock.callCount()], [undefined, undefined, 0]);
    assert.ok(/^\d+$/.test(third) && Number(fourth) > Number(third));
  });
}

for (const [name, script, expected] of [
  ['a refusal', [refuse(403, 'may-not-send')], { status: 403, isUncertain: false }],
  ['a refusal after a 503', [refuse(503), refuse(403, 'may-not-send')], { status: 403, isUncertain: false }],
  ['a refusal after a 408', [refuse(408), refuse(403, 'may-not-send')], { status: 403, isUncertain: false }],
  [
    'a refusal after a lost response',
    [lose, refuse(401, 'token-expired')],
    { code: 'token-expired', isUncertain: true },
  ],
  [
    'a refused message after a 504',
    [refuse(504), results({ status: 409, code: 'closed' })],
    { code: 'closed', isUncertain: true },
  ],
  [
    'a forgotten key',
    [lose, results({ status: 409, code: 'outcome-unknown' })],
    { code: 'outcome-unknown', isUncertain: true, isTemporary: false },
  ],
  ['the 500 of a proxy', [page(500)], { status: 500, isUncertain: true }],
  ['the 200 of a proxy', [page(200)], { name: 'RelayError', isUncertain: true }],
]) {
  test(`${name} is ${expected.isUncertain ? 'uncertain' : 'certain'}`, async (t) => {
    const { relay } = await scripted(t, script);
    await assert.rejects(relay.publish('a', 'text'), expected);
  });
}

test('resending ends after four minutes, also if the machine has slept', async (t) => {
  const realNow = Date.now;
  let slept = 0;
  t.mock.method(Date, 'now', () => realNow() + slept);
  const sleepAndLose = (seconds) => (response) => {
    slept += seconds * 1000;
    lose(response);
  };
  const { relay, requests } = await scripted(t, [sleepAndLose(120), sleepAndLose(121)], { retryFor: 600 });
  await assert.rejects(relay.publish('a', 'text'), { isUncertain: true });
  assert.deepEqual(
    requests.map(({ query }) => query.resent >= 120_000),
    [false, true],
  );
});
