// No argument of any public call changes the route or the channel of a request.

import assert from 'node:assert/strict';
import { unescape } from 'node:querystring';
import { test } from 'node:test';
import { setImmediate } from 'node:timers';
import { setImmediate as turn } from 'node:timers/promises';
import * as browser from 'wrs-client';
import { Relay, RelayError } from 'wrs-client/backend';
import { createClient } from 'wrs-client/store';
import { readStream } from 'wrs-client/stream';

const ORIGIN = 'http://wrs.invalid';
const REFUSAL = /must be one (path )?segment/;
const PLAIN = 'room:plain';
const PIECES = [...'/\\.%?#,;&= \t\n\0é+:', '..', '%2F', '%2e', '%5c', '%252F', 'room:x', 'user:bob', 'messages'];
const NOT_SEGMENTS = ['', '.', '..', 'room:x/../user:bob', 'room:x\\y', 'room:x%2Fy', '%2e%2e', 'room:*,user:bob'];
const NAMES = ['room:a+b=c|d@e~.', 'room:..', '392A-53D3', 'q8Zt1LmC-7_133'];

/** The fixed texts, and then random ones, which are the same in every run. */
function* texts() {
  yield* [...NOT_SEGMENTS, ...NAMES];
  let state = 1;
  const below = (limit) => (state = (state * 48271) % 2147483647) % limit;
  for (let count = 0; count < 150; count++) {
    yield Array.from({ length: 1 + below(5) }, () => PIECES[below(PIECES.length)]).join('');
  }
}

/** What reaches wrs through the worst proxy, which decodes a path twice and then resolves it. */
function seenByServer(method, address, body) {
  const { pathname, searchParams } = new URL(address);
  const decoded = unescape(unescape(pathname)).replace(/;[^/]*/g, '');
  const resolved = new URL(`${ORIGIN}${decoded.replace(/\/+/g, '/').replaceAll(' ', '%20')}`).pathname;
  const { channel, messages = [] } = body?.startsWith('{') ? JSON.parse(body) : {};
  return {
    method,
    segments: unescape(resolved).split('/'),
    parameters: [...searchParams.keys()],
    listed: searchParams.get('channels')?.split(','),
    positions: searchParams.get('since')?.split(',').length,
    named: [channel, ...messages.flatMap(({ channels }) => channels)],
  };
}

const refusal = () =>
  Response.json({ message: 'No.' }, { status: 403, headers: { 'Content-Type': 'application/problem+json' } });

/**
 * With any text, `run` must either refuse it without a request, or send what it sends for a plain name.
 * @param {(text: string) => Promise<{ requests: object[], error?: Error }>} run
 */
async function checkCall(run, { isSegment }) {
  const expected = JSON.stringify((await run(PLAIN)).requests);
  assert.notEqual(expected, '[]');
  for (const text of texts()) {
    const { requests, error } = await run(text);
    const label = JSON.stringify(text);
    if (REFUSAL.test(error?.message)) {
      assert.ok(isSegment && !NAMES.includes(text), `${label} is refused`);
      assert.deepEqual(requests, [], label);
      continue;
    }
    assert.ok(!(isSegment && NOT_SEGMENTS.includes(text)), `${label} is accepted`);
    assert.equal(JSON.stringify(requests), expected.replaceAll(`"${PLAIN}"`, label));
  }
}

const methodsOf = (object) =>
  Object.entries(Object.getOwnPropertyDescriptors(Object.getPrototypeOf(object)))
    .filter(([name, { value }]) => name !== 'constructor' && typeof value === 'function')
    .map(([name]) => name);

const stop = new AbortController().signal;
const first = (events) => events[Symbol.asyncIterator]().next();
const options = (text) => ({ name: text, user: text, key: text, group: text, traceparent: text, tracestate: text });

/** For each method, its calls with the text as a name, id or cursor, and then those with the text as data. */
const BACKEND = {
  publish: [
    [(relay, text) => relay.publish(text, '')],
    [(relay, text) => relay.publish([text], ''), (relay, text) => relay.publish('a:b', text, options(text))],
  ],
  publishMany: [
    [(relay, channel) => relay.publishMany([{ channel, data: '' }])],
    [(relay, text) => relay.publishMany([{ channel: 'a:b', data: text, ...options(text) }])],
  ],
  stream: [[(relay, text) => relay.stream(text, () => {})]],
  closeStream: [[(relay, text) => relay.closeStream(text)], [(relay, error) => relay.closeStream('a:b', { error })]],
  history: [[(relay, text) => relay.history(text)], [(relay, text) => relay.history('a:b', { since: noList(text) })]],
  follow: [
    [(relay, text) => first(relay.follow(text))],
    [(relay, text) => first(relay.follow('a:b', { since: noList(text) }))],
  ],
  createFeed: [[(relay, text) => relay.createFeed(text, [])], [(relay, text) => relay.createFeed('a:b', [text])]],
  followFeed: [
    [(relay, text) => first(relay.followFeed(text))],
    [(relay, text) => first(relay.followFeed('a:b', { since: noList(text) }))],
  ],
  occupancy: [[(relay, text) => relay.occupancy(text)]],
  recheck: [[], [(relay, text) => relay.recheck({ user: text, channel: text })]],
  work: [[(relay, text) => relay.work(text, () => {}, { stop })]],
  groups: [[(relay, text) => relay.groups(text)], [(relay, group) => relay.groups('a:b', { group })]],
  pause: [[(relay, text) => relay.pause(text)], [(relay, group) => relay.pause('a:b', 1, { group })]],
  resume: [[(relay, text) => relay.resume(text)], [(relay, group) => relay.resume('a:b', { group })]],
  task: [[(relay, text) => relay.task(text, 'a-1'), (relay, text) => relay.task('a:b', text)]],
  result: [[(relay, text) => relay.result(text, 'a-1'), (relay, text) => relay.result('a:b', text)]],
  cancel: [[(relay, text) => relay.cancel(text, 'a-1'), (relay, text) => relay.cancel('a:b', text)]],
  cancelGroup: [[(relay, text) => relay.cancelGroup(text, 'a')], [(relay, text) => relay.cancelGroup('a:b', text)]],
  schedule: [
    [(relay, text) => relay.schedule(text, { queue: 'a:b', cron: '* * * * *' })],
    [(relay, text) => relay.schedule('a', { queue: text, cron: text, timezone: text, data: text })],
  ],
  unschedule: [[(relay, text) => relay.unschedule(text)]],
  deleteChannel: [[(relay, text) => relay.deleteChannel(text)]],
  // It takes a whole path, and has a test of its own.
  request: [],
};
// The server refuses several positions for one channel.
const noList = (text) => text.replaceAll(',', '');

async function callBackend(call, text) {
  const requests = [];
  const fetch = async (request) => {
    requests.push(seenByServer(request.method, request.url, await request.text()));
    return refusal();
  };
  const error = await (async () => call(new Relay(ORIGIN, 'token', { fetch }), text))().catch((caught) => caught);
  if (REFUSAL.test(error?.message)) {
    assert.deepEqual([error instanceof RelayError, error.status, error.code], [true, 400, 'bad-name']);
  }
  return { requests, error };
}

test('every method of Relay is covered', () => {
  assert.deepEqual(methodsOf(new Relay(ORIGIN)).sort(), Object.keys(BACKEND).sort());
});

for (const [method, [withSegment = [], withData = []]] of Object.entries(BACKEND)) {
  for (const [index, call] of [...withSegment, ...withData].entries()) {
    test(`argument ${index + 1} of ${method} keeps its route and its channel`, (t) => {
      t.mock.method(console, 'warn', () => {});
      return checkCall((text) => callBackend(call, text), { isSegment: withSegment.includes(call) });
    });
  }
}

test('a wildcard cannot list a second channel, and a feed is never a wildcard', async () => {
  assert.match((await callBackend(BACKEND.follow[0][0], 'room:*,user:bob')).error.message, /Found ","/);
  const { requests } = await callBackend(BACKEND.followFeed[0][0], 'feed:*');
  assert.deepEqual(requests[0].segments, ['', 'channels', 'feed:*', 'stream']);
});

test('a missing argument is no name', async () => {
  const { requests, error } = await callBackend((relay) => relay.cancel('a:b'));
  assert.deepEqual([requests, error.message], [[], 'A name, id or cursor must be one path segment. Found undefined.']);
});

test('request sends a path that no proxy can change, or nothing', async () => {
  const call = (relay, text) => relay.request('DELETE', `/channels/${text}/tokens/7?a=/../`);
  for (const text of texts()) {
    const { requests, error } = await callBackend(call, encodeURIComponent(text));
    if (REFUSAL.test(error.message)) assert.deepEqual([requests, NAMES.includes(text)], [[], false]);
    else assert.ok(/[?#]/.test(text) || requests[0].segments.length === 5, JSON.stringify(text));
  }
  assert.match(
    (await callBackend((relay) => relay.request('GET', '/channels/?limit=1'))).error.message,
    /Remove the slash/,
  );
  assert.match((await callBackend((relay) => relay.request('GET', '/channels/.. '))).error.message, REFUSAL);
  for (const text of ['', '..', 'a/../b', 'a/%2E%2e/b', 'a/.\t./b', 'a\\b', 'a%2Fb', 'a#', 'a/..;/b']) {
    const { requests, error } = await callBackend(call, text);
    assert.deepEqual([requests, REFUSAL.test(error.message)], [[], true], text);
  }
});

const connected = (use) => (text, closers) => {
  const relay = browser.connect(ORIGIN);
  closers.push(() => relay.close());
  return use(relay, text);
};

/** A view reports a refusal in its snapshot. */
const viewed = (create) => async (text, closers) => {
  const client = createClient({ url: ORIGIN });
  const view = create(client, text);
  closers.push(
    view.subscribe(() => {}),
    () => client.get().close(),
  );
  // An empty name means that the view has no channel yet.
  if (!text) throw new Error('must be one segment');
  await settled();
  const { error } = view.get();
  if (error) throw new Error(error.message ?? error);
};

const joined =
  (encode, route = 'channels') =>
  (text, closers) => {
    const channel = browser.join(`${ORIGIN}/${route}/${encode(text)}`);
    closers.push(() => channel.close());
  };

// The hooks of `react` and the transport of `ai` get their channels through these views.
const PAGE = {
  join: joined(encodeURIComponent),
  subscribe: connected((relay, text) => relay.subscribe(text)),
  publish: connected((relay, text) => Promise.race([relay.publish(text, ''), settled()])),
  readStream: connected((relay, text) => readStream(relay, text, () => {})),
  channel: viewed((client, text) => client.channel(text)),
  presence: viewed((client, text) => client.presence(text)),
  stream: viewed((client, text) => client.stream(text)),
  live: viewed((client, text) => client.live(text, { load: () => new Promise(() => {}) })),
};

async function settled() {
  for (let count = 0; count < 10; count++) await turn();
}

/** Blocks WebSockets, because only HTTP has routes. */
function mockNetwork(t) {
  let requests;
  Object.assign(globalThis, { WebSocket: undefined, requestAnimationFrame: setImmediate });
  t.mock.method(globalThis, 'fetch', async (url, { method = 'GET', body }) => {
    if (url.endsWith('/healthz')) return Response.json({ message: 'Success: the node is alive.' });
    requests.push(seenByServer(method, url, body));
    return new Promise(() => {});
  });
  return async (call, text) => {
    const closers = [];
    requests = [];
    const error = await (async () => void (await call(text, closers)))().catch((caught) => caught);
    await settled();
    for (const close of closers) close();
    return { requests, error };
  };
}

test('every call of a page is covered', async () => {
  const [relay, client] = [browser.connect(ORIGIN), createClient({ url: ORIGIN })];
  relay.close();
  const withoutNames = ['connect', 'close', 'refresh', 'inheritUser', 'get', 'retry', 'readStream', 'segment'];
  const ofClient = Object.keys(client).filter((name) => typeof client[name] === 'function');
  const calls = [...Object.keys(browser), ...methodsOf(relay), ...ofClient, ...withoutNames];
  assert.deepEqual(new Set(calls), new Set([...Object.keys(PAGE), ...withoutNames]));
  assert.deepEqual(Object.keys(await import('wrs-client/stream')), ['readStream']);
});

for (const [name, call] of Object.entries(PAGE)) {
  test(`the name in a page's ${name} keeps its route and its channel`, (t) => {
    const run = mockNetwork(t);
    return checkCall((text) => run(call, text), { isSegment: true });
  });
}

test('a cursor cannot shift the positions of other subscriptions', async (t) => {
  const subscribe = connected((relay, since) => relay.subscribe('a:b', { since }));
  const { requests, error } = await mockNetwork(t)(subscribe, 'all,now');
  assert.deepEqual([requests, REFUSAL.test(error.message)], [[], true]);
});

test('join checks a name that was not encoded, and accepts any prefix', async (t) => {
  const run = mockNetwork(t);
  for (const text of ['', '..', 'a/../b', 'a/../../channels/b', 'a\\..\\b', 'a/tasks', 'a#']) {
    for (const route of ['channels', 'channel']) {
      const { requests, error } = await run(joined(String, route), text);
      assert.deepEqual([requests, REFUSAL.test(error?.message)], [[], true], `${route}/${text}`);
    }
  }
  for (const text of ['a:b/', 'a:b/connect?token=a/../b', 'relay/channels/a:b', 'relay/channel/a:b']) {
    assert.equal((await run(joined(String), text)).error, undefined, text);
  }
});
