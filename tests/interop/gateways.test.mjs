// The clients of SocketCluster and axon, unchanged. test_gateways.py starts the server and describes it in RELAY.

import assert from 'node:assert/strict';
import { on, once } from 'node:events';
import { createServer } from 'node:http';
import { describe, test } from 'node:test';
import axon from 'axon';
import rpc from 'axon-rpc';
import { SignJWT } from 'jose';
import { create } from 'socketcluster-client';
import { attach } from 'socketcluster-server';
import WebSocket from 'ws';

const { nodes: [{ address, ports }], apiToken, secret } = JSON.parse(process.env.RELAY);
const PATIENCE = 60000;

const sign = (user, lifetime = '1h') => new SignJWT({ wrs: { receive: ['live:*'], send: ['live:*', 'rpc:*'] } })
  .setProtectedHeader({ alg: 'HS256' }).setSubject(user).setIssuedAt().setExpirationTime(lifetime).sign(Buffer.from(secret));
const manage = (method, path, body) => fetch(`http://${address}${path}`, { method, body, headers: { Authorization: `Bearer ${apiToken}` } });

// `next()` resolves with the arguments of the next message.
function inbox(emitter) {
  const messages = on(emitter, 'message');
  return async () => (await messages.next()).value;
}

async function websocket(t, channel, query = '') {
  const socket = new WebSocket(`ws://${address}/channels/${channel}/connect?auth=${apiToken}${query}`);
  const next = inbox(socket);
  t.after(() => socket.terminate());
  await once(socket, 'open');
  return { socket, next: async () => (await next())[0].toString() };
}

async function untilClients(channel, count) {
  while ((await (await manage('GET', `/channels/${channel}`)).json()).data?.clients !== count) {
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

describe('SocketCluster', { timeout: 4 * PATIENCE }, () => {
  const sum = ([a, b]) => (b === undefined ? { error: { name: 'TooFew', message: 'two numbers' } } : { data: a + b });

  function client(t, host, options = {}) {
    const socket = create({ host, ackTimeout: PATIENCE, authTokenName: t.name + host, ...options });
    t.after(() => socket.disconnect());
    return socket;
  }

  // What a client observes. `kick` makes the server end its subscription.
  async function script(t, host, kick) {
    const socket = client(t, host);
    const seen = { connect: (await socket.listener('connect').once()).isAuthenticated };
    const failure = (promise) => promise.then(() => 'no error', ({ name, isBadToken }) => ({ name, isBadToken }));
    seen.expired = await failure(socket.authenticate(await sign('ada', '-1h')));
    seen.invalid = await failure(socket.authenticate('a.b.c'));
    seen.login = [await socket.authenticate(await sign('ada')), socket.authState, socket.authToken.sub];
    for (const name of ['short', 'live:long']) {
      const channel = socket.subscribe(name);
      await channel.listener('subscribe').once();
      const messages = channel.createConsumer();
      seen[name] = [];
      for (const data of [{ a: [1, null] }, 'text', '', 5, Buffer.from([1, 2])]) {
        await channel.invokePublish(data);
        seen[name].push((await messages.next()).value);
      }
      channel.transmitPublish('no receipt');
      seen[name].push((await messages.next()).value);
    }
    socket.unsubscribe('live:long');
    seen.sum = await socket.invoke('sum', [1, 2]);
    seen.refused = await socket.invoke('sum', [1]).catch(({ name, message }) => ({ name, message }));
    const kicked = socket.listener('kickOut').once();
    await kick();
    seen.kicked = [(await kicked).channel, socket.subscriptions()];
    socket.disconnect();
    socket.connect();
    seen.reconnect = (await socket.listener('connect').once()).isAuthenticated;
    await socket.deauthenticate();
    seen.logout = socket.authState;
    return seen;
  }

  test('a client sees the same as with socketcluster-server', async (t) => {
    const http = createServer().listen(0, '127.0.0.1');
    const server = attach(http, { authKey: secret });
    t.after(() => { server.close(); http.close(); });
    await once(http, 'listening');
    (async () => {
      for await (const { socket } of server.listener('connection')) {
        (async () => {
          for await (const request of socket.procedure('sum')) {
            const { data, error } = sum(request.data);
            if (error) request.error(error); else request.end(data);
          }
        })();
      }
    })();
    const kickAll = () => Object.values(server.clients).forEach((socket) => socket.kickOut('short', 'gone'));
    const expected = await script(t, `127.0.0.1:${http.address().port}`, kickAll);
    assert.equal(expected.sum, 3);

    const worker = await websocket(t, 'rpc:sum');
    worker.socket.on('message', (text) => {
      const { origin, data } = JSON.parse(text);
      worker.socket.send(JSON.stringify({ type: 'reply', origin, ...sum(data) }));
    });
    assert.deepEqual(await script(t, address, () => manage('DELETE', '/channels/live:short')), expected);
  });

  test('it exchanges messages with a WebSocket', async (t) => {
    const [socket, other] = [client(t, address), await websocket(t, 'live:mixed', '&echo=false')];
    assert.equal((await socket.subscribe('mixed').listener('subscribeFail').once()).error.name, 'token-missing');
    await socket.authenticate(await sign('ada'));
    const channel = socket.subscribe('mixed');
    await channel.listener('subscribe').once();
    const messages = channel.createConsumer();
    for (const [sent, received] of [['{"a":1}', { a: 1 }], ['not JSON', 'not JSON'], [Buffer.from([1, 2]), { base64: true, data: 'AQI=' }]]) {
      other.socket.send(sent);
      assert.deepEqual((await messages.next()).value, received);
    }
    socket.transmit('mixed', { b: 2 });
    assert.equal(await other.next(), '{"b":2}');
    await assert.rejects(socket.invoke('nobody', 1), { name: 'no-recipient' });
  });

  test('a revoked user loses the token and its channels, and stays connected', async (t) => {
    const socket = client(t, address);
    await socket.authenticate(await sign('eve'));
    await socket.subscribe('private').listener('subscribe').once();
    const ended = Promise.all([socket.listener('deauthenticate').once(), socket.listener('kickOut').once()]);
    await manage('POST', '/revocations', '{"user":"eve"}');
    assert.equal((await ended)[1].channel, 'private');
    await assert.rejects(socket.invokePublish('private', 1), { name: 'token-missing' });
    const closed = socket.listener('disconnect').once();
    await manage('DELETE', `/connections/${socket.id}?reconnect=false`);
    assert.deepEqual([(await closed).code, socket.pendingReconnect], [4500, false]);
  });
});

describe('axon', { timeout: 4 * PATIENCE }, () => {
  const ARGUMENTS = [['text'], [Buffer.from([0, 255])], [{ a: 1 }], ['event', 1, null, Buffer.from('b')]];

  async function open(t, type, port = type) {
    const socket = axon.socket(type).connect(ports[`axon-${port}`], '127.0.0.1');
    t.after(() => socket.close());
    await once(socket.sock ?? socket, 'connect');
    return socket;
  }

  test('pub reaches sub and a WebSocket, and a WebSocket reaches sub', async (t) => {
    const [pub, sub, other] = [await open(t, 'pub'), await open(t, 'sub'), await websocket(t, 'live:all', '&echo=false')];
    const next = inbox(sub);
    await untilClients('live:all', 2);
    for (const sent of ARGUMENTS) {
      pub.send(...sent);
      assert.deepEqual(await next(), sent);
    }
    const texts = [await other.next(), await other.next(), await other.next(), await other.next()];
    assert.deepEqual([texts[0], ...texts.slice(2)], ['text', '[{"a":1}]', '["event",1,null,{"base64":true,"data":"Yg=="}]']);
    other.socket.send('from a WebSocket');
    assert.deepEqual(await next(), ['from a WebSocket']);
  });

  test('push waits for a worker, and loses nothing', async (t) => {
    const push = await open(t, 'push');
    const jobs = Array.from({ length: 200 }, (_, number) => `job ${number}`);
    jobs.forEach((job) => push.send(job));
    await untilClients('jobs:mail', 0);
    const pull = axon.socket('pull').connect(ports['axon-pull'], '127.0.0.1');
    t.after(() => pull.close());
    const next = inbox(pull);
    for (const job of jobs) assert.deepEqual(await next(), [job]);
    const producer = await websocket(t, 'jobs:mail', '&pull=false');
    producer.socket.send('from a WebSocket');
    assert.deepEqual(await next(), ['from a WebSocket']);
    pull.close();
    producer.socket.close();
    await untilClients('jobs:mail', 0);
    push.send('to a WebSocket');
    assert.equal(await (await websocket(t, 'jobs:mail')).next(), 'to a WebSocket');
  });

  test('axon-rpc calls a server that connects later', async (t) => {
    const client = new rpc.Client(await open(t, 'req'));
    const result = new Promise((resolve) => { client.call('add', 1, 2, (...results) => resolve(results)); });
    const rep = axon.socket('rep');
    new rpc.Server(rep).expose('add', (a, b, done) => done(null, a + b));
    rep.connect(ports['axon-rep'], '127.0.0.1');
    assert.deepEqual(await result, [null, 3]);
    rep.close();
    await untilClients('rpc:axon', 0);
  });

  test('req asks a WebSocket, and a WebSocket asks rep', async (t) => {
    const [req, worker] = [await open(t, 'req'), await websocket(t, 'rpc:axon')];
    const result = new Promise((resolve) => { req.send('add', 1, 2, (...results) => resolve(results)); });
    const { origin, id, args } = JSON.parse(await worker.next());
    worker.socket.send(JSON.stringify({ type: 'reply', origin, id, args: [args[0], args[1] + args[2]] }));
    assert.deepEqual(await result, ['add', 3]);

    (await open(t, 'rep')).on('message', (number, reply) => reply(number * 2));
    await untilClients('rpc:axon', 2);
    worker.socket.send('{"type":"request","id":7,"data":21}');
    const reply = JSON.parse(await worker.next());
    assert.deepEqual([reply.type, reply.id, reply.args], ['reply', 7, [42]]);
  });
});
