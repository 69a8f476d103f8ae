// The keys and retries of `wrs-client/backend`, against a server that follows a script. test_package_retries.py has the same cases for Python.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import http from 'node:http';
import { json } from 'node:stream/consumers';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Relay } from '../../clients/js/backend/index.js';

const NUMBERED = /^~([\w-]{22})\.(0|[1-9]\d*)\.(0|[1-9]\d*)$/;

const lose = (response) => response.destroy();
const refuse = (status, code) => (response) => response.writeHead(status, { 'Content-Type': 'application/problem+json' }).end(JSON.stringify({ message: 'No.', code }));
const page = (status) => (response) => response.writeHead(status).end('<html>');
const results = (result, fields = { keys: 'strict' }) => (response, messages) => response.end(JSON.stringify({ message: 'No.', ...fields, data: messages.flatMap(({ channels }) => channels.map(() => result)) }));
const store = results({ status: 200, cursor: 'a-1' });

/** Responds with each of `script`, and then stores everything. */
async function scripted(t, script, options) {
  const requests = [];
  const server = http.createServer(async (request, response) => {
    const { messages } = await json(request);
    requests.push({ query: Object.fromEntries(new URL(request.url, 'http://localhost').searchParams), keys: messages.map(({ key }) => key) });
    (script.shift() ?? store)(response, messages);
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  return { relay: new Relay(`http://127.0.0.1:${server.address().port}`, 'token', options), requests };
}

test('calls that follow each other share a publisher, and concurrent batches do not', async (t) => {
  const { relay, requests } = await scripted(t, []);
  await relay.publish('a', 'first');
  await relay.publish('b', 'own', { key: 'invoice-1' });
  await relay.publish(['a', 'b'], 'second');
  const [, publisher] = NUMBERED.exec(requests[0].keys[0]);
  assert.deepEqual(requests, [`~${publisher}.0.0`, 'invoice-1', `~${publisher}.1.1`].map((key) => ({ query: { keys: 'strict' }, keys: [key] })));
  await Promise.all([relay.publish('a', 'third'), relay.publish('b', 'third')]);
  assert.equal(new Set(requests.flatMap(({ keys }) => keys).map((key) => NUMBERED.exec(key)?.[1]).filter(Boolean)).size, 2);
});

test('channels share requests of at most 16 KiB, and each call gets its own receipt', async (t) => {
  const sizes = [];
  const echo = (response, messages) => {
    sizes.push(JSON.stringify(messages).length);
    response.end(JSON.stringify({ data: messages.map(({ channels, data }) => ({ status: 200, cursor: `${channels[0]}-${data.length}` })) }));
  };
  const { relay } = await scripted(t, Array(100).fill(echo));
  const receipts = await Promise.all(Array.from({ length: 200 }, (_, index) => relay.publish(`room:${index % 100}`, 'x'.repeat(index))));
  assert.deepEqual(receipts.map(({ cursor }) => cursor), Array.from({ length: 200 }, (_, index) => `room:${index % 100}-${index}`));
  assert.equal(sizes.length, 3);
  assert.ok(Math.max(...sizes) <= 16 * 1024, String(sizes));
});

test('a channel that is retried holds up no other channel of its request, and keeps its order', async (t) => {
  const stored = [];
  let isFull = true;
  const respond = (response, messages) => {
    const accepts = ({ channels }) => !(isFull && channels[0] === 'full');
    stored.push(...messages.filter(accepts).map(({ data }) => data));
    response.end(JSON.stringify({ data: messages.map((message) => (accepts(message) ? { status: 200 } : { status: 429, code: 'queue-full' })) }));
  };
  const { relay, requests } = await scripted(t, Array(1000).fill(respond), { retryFor: 600 });
  const first = relay.publish('full', 'first');
  await relay.publish('other', 'a');
  const second = relay.publish('full', 'second');
  await relay.publish('other', 'b');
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
  const lost = Promise.all([relay.publish('a', 'lost'), relay.publish('b', 'lost')]);
  while (!requests.length) await setImmediate();
  while (!hasRetried) await relay.publish('c', 'new');
  await lost;
  const [first, ...later] = requests;
  const resent = later.filter(({ query }) => query.resent);
  assert.deepEqual(resent.map(({ keys }) => keys).sort(), first.keys.map((key) => [key]).sort());
});

test('a burst never gets more than 255 above its floor', async (t) => {
  const { relay, requests } = await scripted(t, []);
  await Promise.all(Array.from({ length: 700 }, () => relay.publish('a', '')));
  const numbers = requests.flatMap(({ keys }) => keys.map((key) => NUMBERED.exec(key).slice(2).map(Number)));
  assert.deepEqual(numbers.map(([sequence]) => sequence), [...Array(700).keys()]);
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
  ['a refusal after a lost response', [lose, refuse(401, 'token-expired')], { code: 'token-expired', isUncertain: true }],
  ['a refused message after a 504', [refuse(504), results({ status: 409, code: 'closed' })], { code: 'closed', isUncertain: true }],
  ['a forgotten key', [lose, results({ status: 409, code: 'outcome-unknown' })], { code: 'outcome-unknown', isUncertain: true, isTemporary: false }],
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
  assert.deepEqual(requests.map(({ query }) => query.resent >= 120_000), [false, true]);
});

test('resending to a server without strict keys warns once', async (t) => {
  const warn = t.mock.method(console, 'warn', () => {});
  const released = results({ status: 200, cursor: 'a-1' }, { warnings: ['The parameter "keys" is unknown and was ignored.'] });
  const { relay } = await scripted(t, [released, lose, released, lose, released]);
  const counts = [];
  for (const text of 'abc') counts.push(await relay.publish('a', text).then(() => warn.mock.callCount()));
  assert.deepEqual(counts, [0, 1, 1]);
});
