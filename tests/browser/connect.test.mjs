// `connect()` of the JavaScript client, over a WebSocket and over an event stream.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium, WHOLE_CHROMIUM } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';
import { CLIENT, PATIENCE_MS, SETTINGS, call, manage, openClient, openHost, sign, startSite } from './users.mjs';

const MESSAGE_SIZE_MAX = 10000;
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

describe('connect()', { skip: withoutChromium, concurrency: 8 }, () => {
  let node;
  let browser;
  let host;
  before(async () => {
    node = await startNode({ ...SETTINGS, WRS_MAX_MESSAGE_SIZE: String(MESSAGE_SIZE_MAX) });
    browser = await startBrowser();
    host = await openHost(browser);
  });
  after(async () => {
    await Promise.all([host?.close().finally(() => browser.close()), node?.stop()]);
  });

  const post = (channel, body) => manage(node, 'POST', `/channels/${channel}/messages`, body);
  let names = 0;
  // Tests run concurrently, so each has its own users and channels.
  const unique = (...prefixes) => prefixes.map((prefix) => `${prefix}${names++}`);

  test('the server serves the minified client', async () => {
    assert.ok((await (await fetch(`${node.origin}/wrs.js`)).text()).endsWith(CLIENT));
  });

  for (const [transport, blocked] of [['websocket', {}], ['sse', { socket: 'refuse' }]]) {
    // A page that is subscribed to `channels`.
    async function open(t, token, ...channels) {
      const gate = await openGate(node, { ...blocked });
      const tab = await openClient(t, host, gate.origin, token);
      t.after(gate.close);
      await tab.subscribe(channels);
      if (channels.length) await soon(tab.state, [channels.length, transport]);
      return { ...tab, gate };
    }

    test(`${transport}: publishes text, JSON and bytes in order, and shows the sender`, async (t) => {
      const [user, room, live] = unique('ada', 'room:', 'live:');
      const tab = await open(t, () => sign(user), room, live);
      for (const channel of [room, live]) {
        const receipts = await tab.page.evaluate((channel) => {
          const subscription = globalThis.subscriptions[channel];
          const bytes = new Uint8Array([9, 0, 255]);
          const all = [new Blob([bytes]), bytes.subarray(1), 'two\r\nlines ü', '', { a: 1 }].map((data) => subscription.publish(data));
          bytes.fill(1);
          return Promise.all([...all, subscription.publish('named', { name: 'chat' })]);
        }, channel);
        const plain = [[9, 0, 255], [0, 255], 'two\r\nlines ü', '', '{"a":1}'].map((data) => ({ type: 'message', data, user }));
        await soon(() => tab.log(channel, 'message'), [...plain, { type: 'message', data: 'named', user, name: 'chat' }]);
        const cursor = await tab.page.evaluate((channel) => globalThis.subscriptions[channel].cursor, channel);
        assert.deepEqual([receipts.at(-1), cursor === null], [{ cursor, clients: 1 }, channel === live]);
      }
      assert.equal(await tab.page.evaluate(() => globalThis.relay.user), user);
    });

    test(`${transport}: channels are added and removed while the others continue, with presence`, async (t) => {
      const [ada, bob, first, second] = unique('ada', 'bob', 'room:', 'room:');
      const tab = await open(t, () => sign(ada), first);
      for (const text of ['a', 'b', 'c']) await post(second, text);
      await post(first, '1');
      await tab.subscribe(second, { since: -2 });
      await post(first, '2');
      await soon(() => tab.messages(second), ['b', 'c']);
      await assert.rejects(tab.subscribe(second), /already subscribed/);

      const other = await open(t, sign(bob, { wrs: { info: { name: 'Bob' } } }), second);
      await soon(() => Promise.all([tab.users(second), other.users(second)]), Array(2).fill({ [ada]: null, [bob]: { name: 'Bob' } }));
      await tab.page.evaluate((channel) => globalThis.subscriptions[channel].close(), second);
      await post(second, 'd');
      await post(first, '3');
      await soon(() => other.log(second, 'leave'), [{ type: 'leave', user: ada }]);
      assert.deepEqual(await other.users(second), { [bob]: { name: 'Bob' } });
      assert.deepEqual((await tab.log(second)).slice(-2), [{ type: 'join', user: bob, info: { name: 'Bob' } }, { type: 'close', code: 1000 }]);
      await soon(() => tab.messages(first), ['1', '2', '3']);
      assert.deepEqual([await tab.log('relay'), await tab.log(first, 'open')], [[{ type: 'open' }], [{ type: 'open' }]]);
    });

    test(`${transport}: a refused or deleted channel ends only its own subscription`, async (t) => {
      const [user, room, deleted] = unique('ada', 'room:', 'room:');
      const tab = await open(t, () => sign(user));
      const closed = (channel, code) => soon(() => tab.log(channel, 'close'), [{ type: 'close', code }]);
      await tab.subscribe('user:another');
      await closed('user:another', 4403);
      await tab.subscribe(['room::', room, 'user:other', deleted]);
      await Promise.all([closed('room::', 4400), closed('user:other', 4403), soon(tab.state, [2, transport])]);
      await manage(node, 'DELETE', `/channels/${deleted}`);
      await closed(deleted, 4404);
      assert.deepEqual(await tab.publish('user:other', 'x'), { status: 403, code: 'may-not-send' });
      for (const size of [MESSAGE_SIZE_MAX + 1, MESSAGE_SIZE_MAX * 10]) assert.equal((await tab.publish(room, 'x'.repeat(size))).status, 413);
      await tab.publish(room, 'still here');
      await soon(() => tab.messages(room), ['still here']);
    });

    test(`${transport}: a full channel is retried while the others work`, async (t) => {
      const [user, room, full] = unique('ada', 'room:', 'room:');
      await manage(node, 'PUT', `/channels/${full}`, JSON.stringify({ clientLimit: 1 }));
      const occupant = await open(t, sign(user), full);
      const tab = await open(t, () => sign(user));
      await tab.subscribe([full, room]);
      await soon(async () => [(await tab.log(full))[0], await tab.log(room, 'open', 'error')], [{ type: 'error', code: 429 }, [{ type: 'open' }]]);
      await post(room, 'hello');
      await soon(() => tab.messages(room), ['hello']);
      await occupant.page.evaluate(() => globalThis.relay.close());
      await soon(tab.state, [2, transport]);
    });

    test(`${transport}: reports a gap, and retries a publish only where a history deduplicates it`, async (t) => {
      const [user, room, last, live] = unique('ada', 'room:', 'last:', 'live:');
      let tokens = 0;
      const tab = await open(t, () => sign(user, { jti: String(tokens++) }), room, last, live);
      const watcher = await open(t, sign(user), live);
      // The server gets both messages, and its receipts are lost.
      tab.gate.losesReceipts = 1;
      tab.gate.mute();
      const receipts = Promise.all([tab.publish(room, 'once'), tab.publish(live, 'unknown')]);
      await soon(async () => [(await manage(node, 'GET', `/channels/${room}/messages`)).length, (await watcher.messages(live))[0]], [1, 'unknown']);
      for (const text of ['a', 'b', 'c']) await post(last, text);
      tab.gate.cut();
      await soon(() => tab.log(last, 'gap', 'message'), [{ type: 'gap', lost: 2 }, { type: 'message', data: 'c' }]);
      tab.gate.losesReceipts = 0;
      const [confirmed, unknown] = await receipts;
      assert.match(confirmed.cursor, /-1$/);
      assert.equal(unknown.status, 0);
      await tab.publish(room, 'last');
      await soon(() => tab.messages(room), ['once', 'last']);
    });

    test(`${transport}: a refresh applies new rights, and a failing token callback is retried`, async (t) => {
      const [user, kept, lost, gained] = unique('ada', 'room:', 'room:', 'room:');
      let [receive, failures] = [[kept, lost], 1];
      const tab = await open(t, () => {
        if (failures-- > 0) throw new Error('The backend is down.');
        return sign(user, { wrs: { receive } });
      }, kept, lost);
      [receive, failures] = [[kept, gained], 0];
      await tab.page.evaluate(() => globalThis.relay.refresh());
      await soon(() => tab.log(lost, 'close'), [{ type: 'close', code: 4403 }]);
      await tab.subscribe(gained);
      await soon(tab.state, [2, transport]);
      failures = 1;
      await tab.page.evaluate(() => globalThis.relay.refresh());
      assert.deepEqual((await tab.log('relay')).at(-1), { type: 'error', code: 0 });
      assert.equal((await tab.log('relay', 'open')).length, 1);
    });

    test(`${transport}: a revocation ends a fixed token, a callback recovers, and an operator can end both`, async (t) => {
      const [user, room] = unique('ada', 'room:');
      const [fixed, renewing] = await Promise.all([open(t, sign(user), room), open(t, () => sign(user), room)]);
      await manage(node, 'POST', '/revocations', JSON.stringify({ user }));
      await post(room, 'after');
      await soon(() => Promise.all([fixed.log('relay', 'close'), fixed.log(room, 'message', 'close')]), Array(2).fill([{ type: 'close', code: 4401 }]));
      assert.equal((await fixed.publish(room, 'x')).status, 0);
      await soon(() => renewing.messages(room), ['after']);
      const [{ client }] = await manage(node, 'GET', `/connections?user=${user}`);
      await manage(node, 'DELETE', `/connections/${client}?reconnect=false`);
      await soon(() => renewing.log('relay', 'close'), [{ type: 'close', code: 4403 }]);

      const invalid = await open(t, `${sign(user).slice(0, -8)}AAAAAAAA`);
      await invalid.page.evaluate((room) => globalThis.relay.readyState < 2 && globalThis.subscribe(room), room);
      await soon(() => invalid.log('relay', 'close'), [{ type: 'close', code: 4401 }]);
    });

    test(`${transport}: does not wait for each receipt, and keeps the order when receipts are lost`, async (t) => {
      const [user, room] = unique('ada', 'room:');
      const tab = await open(t, () => sign(user), room);
      const texts = Array.from({ length: 150 }, (_, index) => String(index));
      const stored = async () => (await manage(node, 'GET', `/channels/${room}/messages?limit=1000`)).map(({ data }) => data);
      tab.gate.losesReceipts = 1;
      tab.gate.mute();
      const receipts = tab.page.evaluate(([room, texts]) => Promise.all(texts.map((text) => globalThis.relay.publish(room, text))), [room, texts]);
      // Over HTTP, the others gather behind the first request.
      await soon(stored, texts.slice(0, transport === 'sse' ? 1 : 64));
      const requests = tab.gate.seen.length;
      tab.gate.losesReceipts = 0;
      tab.gate.cut();
      assert.deepEqual((await receipts).map(({ cursor }) => cursor.split('-')[1] - 1), texts.map(Number));
      assert.deepEqual(await stored(), texts);
      assert.ok(tab.gate.seen.length - requests < 30, tab.gate.seen.join());
    });

    test(`${transport}: a retry is stored once after more than 10,000 keys of others`, async (t) => {
      const [user, room] = unique('ada', 'last:');
      const tab = await open(t, () => sign(user), room);
      tab.gate.losesReceipts = 1;
      tab.gate.mute();
      const receipt = tab.publish(room, 'once');
      await soon(async () => (await manage(node, 'GET', `/channels/${room}/messages`)).length, 1);
      tab.gate.isDown = true;
      tab.gate.cut();
      for (let batch = 0; batch < 41; batch++) {
        const messages = Array.from({ length: 250 }, (_, index) => ({ channels: [room], data: '', key: `${batch}-${index}` }));
        await manage(node, 'POST', '/messages', JSON.stringify({ messages }));
      }
      Object.assign(tab.gate, { isDown: false, losesReceipts: 0 });
      assert.match((await receipt).cursor, /-1$/);
    });

    test(`${transport}: a refused message does not affect the others in flight`, async (t) => {
      const [user, live] = unique('ada', 'live:');
      const tab = await open(t, () => sign(user), live);
      const statuses = await tab.page.evaluate(([live, texts]) => Promise.all(texts.map((text) => (
        globalThis.relay.publish(live, text).then(() => 200, ({ status }) => status)))), [live, ['a', 'b', 'x'.repeat(MESSAGE_SIZE_MAX + 1), 'c']]);
      assert.deepEqual(statuses, [200, 200, 413, 200]);
      await soon(() => tab.messages(live), ['a', 'b', 'c']);
    });

    test(`${transport}: messages that failed temporarily are retried in order`, async (t) => {
      const [user, jobs] = unique('ada', 'jobs:');
      const [producer, worker] = await Promise.all([open(t, () => sign(user)), open(t, sign(user))]);
      const texts = Array.from({ length: 100 }, (_, index) => String(index));
      const receipts = producer.page.evaluate(([jobs, texts]) => Promise.all(texts.map((text) => globalThis.relay.publish(jobs, text))), [jobs, texts]);
      await soon(async () => JSON.stringify(await manage(node, 'GET', `/refusals?channel=${jobs}`)).includes('no-recipient'), true);
      await worker.subscribe(jobs);
      await receipts;
      await soon(() => worker.messages(jobs), texts);
    });

    test(`${transport}: echo: false skips own messages, also after a reconnect, but not those of another tab`, async (t) => {
      const [user, room, live] = unique('ada', 'room:', 'live:');
      const [tab, other] = await Promise.all([open(t, () => sign(user)), open(t, sign(user))]);
      await tab.subscribe([room, live], { echo: false });
      await soon(tab.state, [2, transport]);
      for (const channel of [room, live]) {
        for (const [sender, text] of [[tab, 'same'], [other, 'same'], [tab, 'own'], [other, 'last']]) await sender.publish(channel, text);
        await soon(() => tab.messages(channel), ['same', 'last']);
      }
      tab.gate.mute();
      await other.publish(room, 'missed');
      const receipt = tab.publish(room, 'replayed');
      await soon(async () => (await manage(node, 'GET', `/channels/${room}/messages`)).length, 6);
      tab.gate.cut();
      await receipt;
      await other.publish(room, 'end');
      await soon(() => tab.messages(room), ['same', 'last', 'missed', 'end']);
    });

    test(`${transport}: a late login is picked up by a subscription, a message or a refresh`, async (t) => {
      const [user, room] = unique('ada', 'room:');
      let token = null;
      const tabs = await Promise.all([0, 1, 2].map(() => open(t, () => token, 'news:top')));
      await tabs[0].subscribe(room, { since: 'all' });
      const receipt = tabs[1].publish(room, 'hello');
      await soon(async () => (await tabs[0].log(room))[0], { type: 'error', code: 401 });
      token = sign(user);
      assert.match((await receipt).cursor, /-1$/);
      await soon(() => tabs[0].log(room, 'message'), [{ type: 'message', data: 'hello', user }]);
      assert.equal(await tabs[0].page.evaluate(() => globalThis.relay.user), user);
      assert.equal(await tabs[2].page.evaluate(() => globalThis.relay.refresh().then(() => globalThis.relay.user)), user);
    });

    test(`${transport}: another user or a logout ends the connection, and its queued message is rejected`, async (t) => {
      for (const [next, reason] of [[sign('bob'), 'other-user'], [null, 'logged-out']]) {
        const [user, room] = unique('ada', 'room:');
        let token = sign(user);
        const tab = await open(t, () => token);
        await tab.publish(room, 'first');
        await tab.page.evaluate(() => { globalThis.relay.onclose = ({ code, reason }) => { globalThis.ended = [code, reason]; }; });
        token = next;
        await manage(node, 'POST', '/revocations', JSON.stringify({ user }));
        await tab.page.evaluate(() => globalThis.dispatchEvent(new Event('offline')));
        assert.equal((await tab.publish(room, 'queued')).status, 0);
        assert.deepEqual(await tab.page.evaluate(() => globalThis.ended), [4401, reason]);
        assert.deepEqual((await manage(node, 'GET', `/channels/${room}/messages`)).map(({ data }) => data), ['first']);
      }
    });

    test(`${transport}: the server's report counts where another claim names the user`, async (t) => {
      const other = await startNode({
        ...SETTINGS, WRS_JWT_USER: 'email', WRS_NAMESPACES: SETTINGS.WRS_NAMESPACES.replaceAll('{sub}', '{email}'),
      });
      t.after(() => other.stop());
      const gate = await openGate(other, { ...blocked });
      t.after(gate.close);
      for (const renew of [() => globalThis.dispatchEvent(new Event('offline')), () => globalThis.relay.refresh().catch(() => {})]) {
        let email = 'ada@example.com';
        const tab = await openClient(t, host, gate.origin, () => sign('same', { email }));
        await tab.subscribe('room:1');
        await soon(tab.state, [1, transport]);
        await tab.page.evaluate(() => globalThis.relay.refresh());
        email = 'bob@example.com';
        await tab.page.evaluate(renew);
        await soon(() => tab.log('relay', 'close'), [{ type: 'close', code: 4401 }]);
      }
    });

    test(`${transport}: the offline event marks the connection as lost, and it resumes`, async (t) => {
      const [user, room] = unique('ada', 'room:');
      const tab = await open(t, sign(user), room);
      tab.gate.mute();
      await post(room, 'missed');
      const states = await tab.page.evaluate((room) => {
        dispatchEvent(new Event('offline'));
        return [globalThis.relay.readyState, globalThis.subscriptions[room].readyState, globalThis.relay.transport];
      }, room);
      assert.deepEqual(states, [0, 0, null]);
      await soon(() => tab.messages(room), ['missed']);
      assert.deepEqual(await tab.log('relay'), [{ type: 'open' }, { type: 'error', code: 1006 }, { type: 'open' }]);
    });

    test(`${transport}: messages have their cursor and json()`, async (t) => {
      const [user, room, live] = unique('ada', 'room:', 'live:');
      const tab = await open(t, sign(user), room, live);
      const results = await tab.page.evaluate((channels) => Promise.all(channels.map(async ([channel, data]) => {
        const subscription = globalThis.subscriptions[channel];
        const arrival = new Promise((resolve) => { subscription.onmessage = resolve; });
        const receipt = await subscription.publish(typeof data === 'string' ? new TextEncoder().encode(data) : data);
        const { cursor, json } = await arrival;
        return [cursor === receipt.cursor, cursor === null, json()];
      })), [[room, { a: 1 }], [live, '["ü"]']]);
      assert.deepEqual(results, [[true, false, { a: 1 }], [true, true, ['ü']]]);
    });

    test(`${transport}: says how many messages are missing at the start`, async (t) => {
      const [user, last] = unique('ada', 'last:');
      for (const text of ['a', 'b', 'c']) await post(last, text);
      const tab = await open(t, sign(user));
      const evicted = await tab.page.evaluate((last) => new Promise((resolve) => {
        globalThis.relay.subscribe(last, { since: 'all' }).onopen = (event) => resolve([event.evicted, event.target.evicted]);
      }), last);
      assert.deepEqual(evicted, [2, 2]);
    });

    test(`${transport}: works anonymously, with channel tokens, and without subscriptions`, async (t) => {
      const tab = await open(t, undefined, 'news:top');
      const { id, token } = await node.create('pub-sub', { history: true }, { Authorization: `Bearer ${SETTINGS.WRS_AUTH_TOKEN}` });
      await tab.subscribe(id, { token });
      await tab.page.evaluate((id) => globalThis.subscriptions[id].publish('hello'), id);
      await soon(() => tab.log(id, 'message'), [{ type: 'message', data: 'hello' }]);

      const [user, room] = unique('ada', 'room:');
      const publisher = await open(t, () => sign(user));
      assert.match((await publisher.publish(room, 'hello')).cursor, /-1$/);
    });
  }

  test('join() says how many messages are missing at the start, on every transport', async (t) => {
    const [user, last] = unique('ada', 'last:');
    for (const text of ['a', 'b', 'c']) await post(last, text);
    for (const blocked of [{}, { socket: 'refuse' }, { socket: 'refuse', events: 'refuse' }]) {
      const gate = await openGate(node, blocked);
      const tab = await openClient(t, host, node.origin, sign(user));
      t.after(gate.close);
      const evicted = await tab.page.evaluate(async ([url, token]) => {
        const channel = (await import('/wrs.js')).join(url, { token, since: 'all' });
        return new Promise((resolve) => { channel.onopen = (event) => resolve([event.evicted, channel.evicted]); });
      }, [`${gate.origin}/channels/${last}`, `${sign(user)}\n`]);
      assert.deepEqual([evicted, gate.seen[0]], [[2, 2], 'socket']);
    }
  });

  test('a page notices a silently dead WebSocket after one and a half ping intervals plus ten seconds', async (t) => {
    const pinging = await startNode({ ...SETTINGS, WRS_PING_INTERVAL: '2s' });
    const gate = await openGate(pinging);
    const tab = await openClient(t, host, gate.origin, sign('ada'));
    t.after(() => gate.close().then(pinging.stop));
    await tab.subscribe('room:1');
    await tab.page.evaluate(async (url) => {
      globalThis.joined = (await import('/wrs.js')).join(url);
    }, `${gate.origin}/channels/room:1?token=${sign('bob')}`);
    await soon(tab.state, [1, 'websocket']);
    await soon(() => tab.page.evaluate(() => globalThis.joined.readyState), 1);
    gate.freeze();
    const start = Date.now();
    const arrivals = tab.page.evaluate(() => Promise.all([globalThis.subscriptions['room:1'], globalThis.joined].map((target) => new Promise((resolve) => {
      target.addEventListener('message', () => resolve(Date.now()));
    }))));
    await manage(pinging, 'POST', '/channels/room:1/messages', 'order');
    const delays = (await arrivals).map((time) => time - start);
    t.diagnostic(`connect and join got the message after ${delays.join(' and ')} ms`);
    // The last heartbeat was up to two seconds before the start. A doubled timeout would exceed the upper bound.
    assert.ok(delays.every((delay) => delay > 9000 && delay < 23000), String(delays));
  });

  test('a token from a file works on a WebSocket, and one that cannot is reported', async (t) => {
    const [user, room] = unique('ada', 'room:');
    for (const token of [() => `${sign(user)}\r\n`, `"${sign(user)}"\n`]) {
      const tab = await openClient(t, host, node.origin, token);
      await tab.subscribe(room);
      await soon(tab.state, [1, 'websocket']);
    }
    const padded = await openClient(t, host, node.origin, () => `${sign(user)}=`);
    await soon(async () => (await padded.log('relay', 'error'))[0], { type: 'error', code: 0 });
  });

  test('a page in the back/forward cache is offline, and resumes when the user returns', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const script = `import { connect } from '/wrs.js';
      const room = connect('${node.origin}', { token: '${sign(user)}' }).subscribe('${room}');
      room.onmessage = ({ data }) => (data === 'leave' ? location.assign('/next') : data === 'missed' && room.publish('resumed'));
      addEventListener('pagehide', () => room.publish('bye'));`;
    const site = await startSite({
      '/': () => ['text/html', `<script type="module">${script}</script>`],
      '/next': () => ['text/html', `<script>setInterval(async () => await (await fetch('/back')).text() === 'true' && history.back(), 200)</script>`],
      '/back': () => ['text/plain', String(returns)],
    });
    let returns = false;
    const caching = await startBrowser({ executablePath: WHOLE_CHROMIUM, ignoreDefaultArgs: ['--disable-back-forward-cache'] });
    t.after(() => caching.close().then(site.close));
    await (await caching.newPage()).goto(site.origin);
    const online = async () => (await (await call(node, 'GET', `/channels/${room}/presence`)).json()).data?.length;
    await soon(online, 1);
    await post(room, 'leave');
    await soon(online, 0);
    await post(room, 'missed');
    returns = true;
    // A page that was loaded again would start after the missed message.
    await soon(async () => (await manage(node, 'GET', `/channels/${room}/messages`)).map(({ data }) => data), ['leave', 'bye', 'missed', 'resumed']);
    await soon(online, 1);
  });

  test('an anonymous client can subscribe after the server has closed its idle connection', async (t) => {
    const strict = await startNode({ ...SETTINGS, WRS_HANDSHAKE_TIMEOUT: '1000' });
    const tab = await openClient(t, host, strict.origin);
    t.after(() => strict.stop());
    await soon(async () => (await tab.log('relay', 'error')).some(({ code }) => code === 4401), true);
    await tab.subscribe('news:top');
    await soon(tab.state, [1, 'websocket']);
  });

  test('a client that only publishes over HTTP fails over to the next URL', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const gates = await Promise.all([0, 1].map(() => openGate(node, { socket: 'refuse' })));
    const tab = await openClient(t, host, gates.map(({ origin }) => origin), () => sign(user));
    t.after(() => Promise.all(gates.map((gate) => gate.close())));
    assert.match((await tab.publish(room, 'first')).cursor, /-1$/);
    const used = gates.find(({ seen }) => seen.includes('posts'));
    used.isDown = true;
    used.cut();
    assert.match((await tab.publish(room, 'second', { key: 'second' })).cursor, /-2$/);
  });

  test('an event stream serves 32 channels, and the rest start when a WebSocket gets through', async (t) => {
    const [user, ...rooms] = unique('ada', ...Array(33).fill('last:'));
    const gate = await openGate(node, { socket: 'refuse' });
    const tab = await openClient(t, host, gate.origin, () => sign(user));
    t.after(gate.close);
    await tab.subscribe(rooms, { since: 'all' });
    await soon(async () => [await tab.state(), (await tab.log(rooms[32]))[0]], [[32, 'sse'], { type: 'error', code: 429 }]);
    for (const room of [rooms[0], rooms[32]]) await post(room, 'hello');
    gate.blocked = { events: 'refuse' };
    gate.cut();
    await soon(tab.state, [33, 'websocket']);
    await soon(() => Promise.all([tab.messages(rooms[0]), tab.messages(rooms[32])]), [['hello'], ['hello']]);
  });

  test('replaces an event stream with a WebSocket without losing a message', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const gate = await openGate(node, { socket: 'refuse' });
    const tab = await openClient(t, host, gate.origin, () => sign(user));
    t.after(gate.close);
    await tab.subscribe(room);
    await soon(tab.state, [1, 'sse']);
    // The next attempt to upgrade is due after five minutes.
    await tab.page.evaluate(() => { Date.now = ((now) => () => now() + 6 * 60000)(Date.now); });
    gate.blocked = {};
    gate.cut();
    const sent = [];
    await soon(async () => {
      await post(room, sent[sent.push(String(sent.length)) - 1]);
      return tab.state();
    }, [1, 'websocket']);
    await post(room, 'last');
    await soon(() => tab.messages(room), [...sent, 'last']);
  });
});
