// The timeouts and backoffs of the browser clients, on a fake clock and network. Each must measure silence, and shrink after success.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { Route } from '../../clients/js/ai/route.js';
import { OwnState } from '../../clients/js/src/connect/own-state.js';
import { connect, join } from '../../clients/js/src/index.js';
import { preferTransport } from '../../clients/js/src/preferred-transport.js';

const { ReadableStream, Response } = globalThis;
const RELAY = 'http://relay.invalid';
const CHANNEL = `${RELAY}/channels/room:1`;

function replaceGlobal(t, name, value) {
  const original = globalThis[name];
  globalThis[name] = value;
  t.after(() => { globalThis[name] = original; });
}

/** Replaces the clock and the network. Every backoff takes its longest time, and requests fail unless `respond` returns a response. */
function fakeWorld(t, respond = () => null) {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  t.mock.method(Math, 'random', () => 1);
  preferTransport(0);
  const world = {
    sockets: [],
    acceptsSockets: true,
    /** The interval that new WebSockets announce. */
    heartbeat: undefined,
    send: (data) => world.sockets.at(-1).onmessage({ data }),
    async pass(seconds) {
      for (let count = 0; count < seconds; count++) {
        await nextTurn();
        t.mock.timers.tick(1000);
      }
      await nextTurn();
    },
    /** Returns the seconds until the client has opened another WebSocket, or `Infinity`. */
    async untilReconnect(secondsMax = 3000) {
      const { length } = world.sockets;
      for (let seconds = 1; seconds <= secondsMax; seconds++) {
        await world.pass(1);
        if (world.sockets.length > length) return seconds;
      }
      return Infinity;
    },
  };
  replaceGlobal(t, 'WebSocket', class {
    constructor(url, protocols) {
      this.protocols = protocols;
      if (!world.acceptsSockets) throw new Error('blocked');
      world.sockets.push(this);
      const { heartbeat } = world;
      const first = url.includes('/channels/') ? `!open ${JSON.stringify({ cursor: '1-0', heartbeat })}` : JSON.stringify({ event: 'hello', heartbeat });
      Promise.resolve().then(() => world.send(first));
    }

    close() {}
  });
  replaceGlobal(t, 'fetch', async (url, init) => await respond(url, init) ?? assert.fail('unreachable'));
  return world;
}

function closeAfter(t, client) {
  t.after(() => client.close());
  return client;
}

/** A response whose parts arrive `seconds` apart. Unless it `ends`, it then stays silent. */
const slowResponse = (parts, seconds, { signal }, ends = true) => new Response(new ReadableStream({
  async start(controller) {
    signal.addEventListener('abort', () => controller.error(signal.reason));
    for (const part of parts) {
      if (signal.aborted) return;
      controller.enqueue(new TextEncoder().encode(part));
      await new Promise((resolve) => { setTimeout(resolve, seconds * 1000); });
    }
    if (ends) controller.close();
  },
}));

test('without an announced interval, each change of address is noticed after 80 s, if a heartbeat has arrived in between', async (t) => {
  const world = fakeWorld(t);
  closeAfter(t, join(CHANNEL));
  const deaf = [];
  for (let change = 0; change < 3; change++) {
    await world.pass(30);
    world.send('!beat {}');
    deaf.push(await world.untilReconnect());
  }
  assert.deepEqual(deaf, [80, 80, 80]);
});

test('sparse messages do not shorten the wait for a rare heartbeat', async (t) => {
  const world = fakeWorld(t);
  closeAfter(t, join(CHANNEL));
  await world.pass(0);
  assert.equal(await world.untilReconnect(), 80);
  for (const sequence of [1, 2, 3]) {
    await world.pass(25);
    world.send(`1-${sequence}\nhello`);
    assert.equal(await world.untilReconnect(95), Infinity);
    world.send('!beat {}');
  }
  assert.equal(await world.untilReconnect(), 240);
});

test('large messages on a slow WebSocket get more time, although small ones precede them', async (t) => {
  const world = fakeWorld(t);
  closeAfter(t, join(CHANNEL));
  await world.pass(0);
  for (const seconds of [80, 160]) {
    world.send('!beat {}');
    assert.equal(await world.untilReconnect(), seconds);
  }
  for (const sequence of [1, 2, 3]) {
    assert.equal(await world.untilReconnect(200), Infinity);
    world.send(`1-${sequence}\nlarge`);
    world.send('!beat {}');
  }
  await world.pass(30);
  world.send('!beat {}');
  assert.equal(await world.untilReconnect(), 80);
});

test('a server with rare heartbeats keeps its connection once the client has seen one', async (t) => {
  const world = fakeWorld(t);
  closeAfter(t, join(CHANNEL));
  await world.pass(0);
  assert.deepEqual([await world.untilReconnect(), await world.untilReconnect(), await world.untilReconnect(300)], [80, 160, Infinity]);
  world.send('!beat {}');
  await world.pass(30);
  world.send('1-1\nhello');
  world.sockets.at(-1).onclose({ code: 1001 });
  assert.deepEqual([await world.untilReconnect(), await world.untilReconnect(300)], [1, Infinity]);
});

const SOCKETS = { join: [() => join(CHANNEL), '!beat {}'], connect: [() => connect(RELAY), '{"event":"beat"}'] };
for (const [name, [open, beat]] of Object.entries(SOCKETS)) {
  for (const [interval, timeout] of [[2, 13], [30, 55], [300, 460]]) {
    test(`${name} gives up after ${timeout} s with pings every ${interval} s, and doubles that until they are on time`, async (t) => {
      const world = Object.assign(fakeWorld(t), { heartbeat: interval * 1000 });
      closeAfter(t, open());
      await world.pass(0);
      assert.deepEqual([await world.untilReconnect(), await world.untilReconnect()], [timeout, 2 * timeout]);
      for (let seconds = 0; seconds < 20; seconds += interval) {
        assert.equal(await world.untilReconnect(interval), Infinity);
        world.send(beat);
      }
      assert.equal(await world.untilReconnect(), timeout);
    });
  }
}

// This is how both a throttled tab and a series of large messages look.
test('heartbeats that arrive in bursts do not cause a loop of reconnects', async (t) => {
  const world = Object.assign(fakeWorld(t), { heartbeat: 2000 });
  closeAfter(t, join(CHANNEL));
  for (let minute = 0; minute < 20; minute++) {
    await world.pass(60);
    for (let count = 0; count < 30; count++) world.send('!beat {}');
    if (minute === 2) world.sockets.splice(0, world.sockets.length - 1);
  }
  assert.equal(world.sockets.length, 1);
});

const SILENT_RESPONSES = {
  'an event stream of join': ['/events?', 'event: wrs.open\ndata: {"heartbeat":25000}\n\n', () => join(CHANNEL)],
  'an event stream of connect': ['/events?', 'event: wrs.open\ndata: {"client":"1","heartbeat":25000,"channels":[]}\n\n', () => connect(RELAY, { token: 'T' })],
  'long polling': ['/messages?', '{"message":"Success: read.","data":[]}', () => join(CHANNEL)],
};
for (const [name, [path, first, open]] of Object.entries(SILENT_RESPONSES)) {
  test(`${name} is given up after 48 s of silence`, async (t) => {
    let requests = 0;
    const world = fakeWorld(t, (url, init) => {
      if (!url.includes(path)) return null;
      requests++;
      if (url.includes('wait=25000')) return new Promise(() => {});
      return path === '/events?' ? slowResponse([first], 1, init, false) : new Response(first);
    });
    world.acceptsSockets = false;
    closeAfter(t, open());
    await world.pass(0);
    const before = requests;
    await world.pass(47);
    assert.equal(requests, before);
    await world.pass(1);
    assert.ok(requests > before);
  });
}

test('a stable connection resets the backoff, also if it ends in silence', async (t) => {
  const world = fakeWorld(t);
  world.acceptsSockets = false;
  closeAfter(t, join(CHANNEL));
  await world.pass(60);
  world.acceptsSockets = true;
  await world.untilReconnect();
  world.acceptsSockets = false;
  // The timeout for silence, and then that for connecting.
  await world.pass(80 + 10);
  world.acceptsSockets = true;
  assert.equal(await world.untilReconnect(), 1);
});

test('connections that end at once do not reset the backoff', async (t) => {
  const world = fakeWorld(t);
  closeAfter(t, join(CHANNEL));
  await world.pass(0);
  const waits = [];
  for (let count = 0; count < 7; count++) {
    world.sockets.at(-1).onclose({ code: 1013 });
    waits.push(await world.untilReconnect());
  }
  assert.deepEqual(waits, [1, 1, 2, 4, 8, 16, 20]);
});

const TEXT = 'x'.repeat(40);
const MESSAGE = JSON.stringify({ channel: 'room:1', cursor: '1-1', data: TEXT });
const OPENED = '{"client":"1","channels":[{"channel":"room:1","cursor":"1-0"}]}';
const DOWNLOADS = {
  'a poll': ['/messages?', [...`{"message":"Success: read.","data":[${MESSAGE}]}`], (t) => closeAfter(t, join(CHANNEL))],
  'an event of join': ['/events?', ['event: wrs.open\nid: 1-0\ndata: {}\n\n', ...`event: wrs.json\ndata: ${MESSAGE}\n\n`], (t) => closeAfter(t, join(CHANNEL))],
  'an event of connect': [
    '/events?', [...`event: wrs.open\ndata: ${OPENED}\n\ndata: ${MESSAGE}\n\n`], (t) => closeAfter(t, connect(RELAY)).subscribe('room:1'),
  ],
};
for (const [name, [path, parts, subscribe]] of Object.entries(DOWNLOADS)) {
  test(`${name} may take minutes while its bytes arrive`, async (t) => {
    let requests = 0;
    const world = fakeWorld(t, (url, init) => (url.includes(path) && !requests++ ? slowResponse(parts, 2, init) : null));
    world.acceptsSockets = false;
    const received = [];
    subscribe(t).onmessage = ({ data }) => received.push([data, requests]);
    await world.pass(2 * parts.length + 1);
    assert.deepEqual(received, [[TEXT, 1]]);
  });
}

test('a first poll that stalls is abandoned', async (t) => {
  const world = fakeWorld(t, (url, init) => (url.includes('/messages?') ? slowResponse(['{', '"'], 5, init, false) : null));
  world.acceptsSockets = false;
  const errors = [];
  closeAfter(t, join(CHANNEL)).onerror = () => errors.push(Date.now());
  await world.pass(20);
  assert.deepEqual(errors, [15_000]);
});

test('queued messages wait for as long as earlier ones get receipts', async (t) => {
  let isUp = true;
  const world = fakeWorld(t, async (url) => {
    if (!url.includes('/messages?')) return Response.json({ message: 'Success: done.' });
    await new Promise((resolve) => { setTimeout(resolve, 20_000); });
    return isUp ? Response.json({ message: 'Success: sent.', data: [{ cursor: '1-1' }] }) : Response.json({ code: 'rate-limited' }, { status: 429 });
  });
  world.acceptsSockets = false;
  const connection = closeAfter(t, connect(RELAY));
  const outcomes = [];
  for (let count = 0; count < 16; count++) connection.publish('room:1', 'x'.repeat(50_000)).then(() => outcomes.push('ok'), () => outcomes.push('failed'));
  await world.pass(310);
  isUp = false;
  await world.pass(280);
  assert.deepEqual(outcomes, [...Array(15).fill('ok'), 'failed']);
});

test('a token is never the only subprotocol, which the server would have to repeat', async (t) => {
  const world = fakeWorld(t);
  for (const token of ['T', null]) for (const client of [join(CHANNEL, { token }), connect(RELAY, { token })]) closeAfter(t, client);
  await world.pass(0);
  assert.deepEqual(world.sockets.map(({ protocols }) => protocols.join()).sort(), ['', 'wrs,wrs.token.T', 'wrs.cursor', 'wrs.cursor,wrs.token.T']);
});

test('a state that has been accepted resets the backoff of the next one', async () => {
  const results = [{ status: 503, message: 'busy' }, { status: 503, message: 'busy' }, {}, { status: 503, message: 'busy' }, {}];
  const pauses = [];
  const transport = {
    send(_, onResult) {
      if (results.length === 3) state.set('moved');
      onResult(results.shift());
    },
  };
  const session = { transport: () => transport, link: { pause: (failures) => pauses.push(failures) } };
  const state = new OwnState(session, Object.assign(new EventTarget(), { readyState: 1 }));
  state.set('first');
  await nextTurn();
  assert.deepEqual(pauses, [0, 1, 0]);
});

test("a chat's request fails after 60 s of silence, and not because of its size", async (t) => {
  const parts = [...'{"messages":[]}'];
  const world = fakeWorld(t, (url, init) => {
    if (init.method === 'GET') return slowResponse(parts, 50, init, url.includes('slow'));
    return new Promise((resolve, reject) => {
      init.signal.onabort = () => reject(init.signal.reason);
      setTimeout(() => resolve(Response.json({ stream: 'started' })), 200_000);
    });
  });
  const route = new Route({});
  const calls = [route.load('slow', {}), route.load('stalled', {}), route.start({ file: 'x'.repeat(1_000_000) }), route.start({})];
  const outcomes = Promise.all(calls.map((call) => call.then(() => 'ok', ({ message }) => message).then((outcome) => [outcome, Date.now() / 1000])));
  await world.pass(800);
  assert.deepEqual(await outcomes, [['ok', 750], ['GET /api/chat has timed out.', 760], ['ok', 200], ['POST /api/chat has timed out.', 61]]);
});
