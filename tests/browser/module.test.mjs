// The client that nodes serve at /wrs.js, in a page of another origin: each way blocked, cut and silent, and nothing missed, doubled or
// out of order. WRS_CUTS_SECONDS: how long each way is cut at random.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { after, before, describe, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';

const CUTS_MS = Number(process.env.WRS_CUTS_SECONDS ?? 6) * 1000;
const MODULE_BYTES_MAX = 13700;
const WAYS = ['socket', 'events', 'polls'];
const HISTORY = { history: { size: 200000, ttl: '1h', bytes: 50000000 } };

const except = (way) => Object.fromEntries(WAYS.filter((other) => other !== way).map((other) => [other, 'refuse']));
const addressOf = (origin, { id, token }) => `${origin}/channels/${id}?token=${token}`;

// Sends a message as another program would.
async function post(node, { id, token }, body) {
  const answer = await fetch(`${node.origin}/channels/${id}/messages`, { method: 'POST', body, headers: { Authorization: `Bearer ${token}` } });
  assert.equal(answer.status, 200, await answer.text());
}

test('a program may assign the cursor, as in 0.2.0', async () => {
  const node = await startNode();
  try {
    const source = await (await fetch(`${node.origin}/wrs.js`)).text();
    const { join } = await import(`data:text/javascript,${encodeURIComponent(source)}`);
    const channel = join(addressOf(node.origin, await node.create('pub-sub', HISTORY)));
    channel.close();
    channel.cursor = 'abcdefgh-1';
    assert.equal(channel.cursor, 'abcdefgh-1');
  } finally {
    await node.stop();
  }
});

test('code that is appended to the served script can call join and connect', async () => {
  const node = await startNode();
  try {
    const source = `${await (await fetch(`${node.origin}/wrs.js`)).text()}\nexport const types = [typeof join, typeof connect];`;
    assert.deepEqual((await import(`data:text/javascript,${encodeURIComponent(source)}`)).types, ['function', 'function']);
  } finally {
    await node.stop();
  }
});

describe('the JavaScript client', { skip: withoutChromium }, () => {
  let node;
  let browser;
  let site;
  const gates = [];
  const nodes = [];
  const gateTo = async (...args) => gates[gates.push(await openGate(...args)) - 1];
  const another = async (settings) => nodes[nodes.push(await startNode(settings)) - 1];
  before(async () => {
    node = await startNode();
    browser = await startBrowser();
    site = createServer((_, answer) => answer.writeHead(200, { 'Content-Type': 'text/html' }).end('<title>a page</title>')).listen(0, '127.0.0.1');
    await once(site, 'listening');
  });
  after(async () => {
    await browser?.close();
    site?.close();
    await Promise.all(gates.map((gate) => gate.close()));
    await Promise.all([node, ...nodes].map((one) => one?.stop()));
  });

  // A page with a client on these addresses. `heard` has the texts, `told` all that was not a message.
  async function visit(urls, options = {}, context = undefined) {
    const visitor = context ?? await browser.newContext();
    const page = await visitor.newPage();
    await page.goto(`http://127.0.0.1:${site.address().port}/`);
    await join(page, urls, options);
    return { page, context: visitor, heard: () => page.evaluate(() => globalThis.heard), told: () => page.evaluate(() => globalThis.told),
      send: (...texts) => page.evaluate((all) => all.forEach((text) => globalThis.channel.send(text)), texts) };
  }

  const join = (page, urls, options) => page.evaluate(async ([origin, addresses, wanted]) => {
    const { join: enter } = await import(`${origin}/wrs.js`);
    const since = wanted.since ?? sessionStorage.getItem('cursor');
    Object.assign(globalThis, { heard: [], told: [], channel: enter(addresses, { ...wanted, since }) });
    globalThis.channel.onmessage = ({ data, lastEventId }) => {
      globalThis.heard.push(typeof data === 'string' ? data : [...new Uint8Array(data)].join());
      sessionStorage.setItem('cursor', lastEventId);
    };
    for (const name of ['open', 'gap', 'close']) {
      globalThis.channel.addEventListener(name, ({ code, lost }) => globalThis.told.push([name, code ?? lost].filter((part) => part !== undefined).join(' ')));
    }
  }, [node.origin, urls, options]);

  // Without timers, the client can only act at once. Unlike a time limit, this shows on any machine that it has not waited.
  const dropTimers = (page) => page.evaluate(() => {
    const { setTimeout } = globalThis;
    globalThis.setTimeout = (run, ms, ...rest) => (ms > 0 ? 0 : setTimeout(run, ms, ...rest));
    globalThis.restoreTimers = () => { globalThis.setTimeout = setTimeout; };
  });

  const way = (page) => page.evaluate(() => Number(localStorage.getItem('wrs.way')?.split(' ')[0] ?? -1));

  test('is small, and is asked for again without being sent again', async () => {
    const answer = await fetch(`${node.origin}/wrs.js`);
    assert.deepEqual([answer.headers.get('content-encoding'), answer.headers.get('vary')], ['gzip', 'Accept-Encoding']);
    const plain = await fetch(`${node.origin}/wrs.js`, { headers: { 'Accept-Encoding': 'gzip;q=0' } });
    assert.deepEqual([plain.headers.get('content-encoding'), await plain.text()], [null, await answer.text()]);
    const size = Number(answer.headers.get('content-length'));
    assert.ok(size > 0 && size <= MODULE_BYTES_MAX, `${size} bytes`);
    const again = await fetch(`${node.origin}/wrs.js`, { headers: { 'If-None-Match': answer.headers.get('etag') } });
    assert.deepEqual([answer.headers.get('content-type'), again.status], ['text/javascript; charset=utf-8', 304]);
  });

  test('is there for everybody where the API asks for a token', async () => {
    const guarded = await another({ WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'sesame', WRS_AUTH_RESOURCES: 'manage' });
    const statuses = ['/wrs.js', '/client', '/channels'].map(async (path) => (await fetch(guarded.origin + path)).status);
    assert.deepEqual(await Promise.all(statuses), [200, 200, 401]);
  });

  test('the example of the manual works as it stands', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const [, example] = /```html\n(.*?)```/s.exec(readFileSync(new URL('../../docs/javascript.md', import.meta.url), 'utf8'));
    const page = await browser.newPage();
    const said = [];
    page.on('console', (message) => said.push(message.text()));
    await page.goto(`http://127.0.0.1:${site.address().port}/`);
    await page.setContent(example.replaceAll('http://127.0.0.1:8080', node.origin).replace('/room:42', `/${channel.id}`).replace('TOKEN', channel.token));
    await eventually(() => said, ['hello']);
    assert.match(await page.evaluate(() => sessionStorage.getItem('cursor')), /-1$/);
    await page.close();
  });

  for (const history of [HISTORY, {}]) {
    for (const only of history.history ? WAYS : WAYS.slice(0, 2)) {
      test(`${only} alone carry every kind of message both ways, ${history.history ? 'with' : 'without'} a history`, async () => {
        const channel = await node.create('pub-sub', history);
        const gate = await gateTo(node, except(only));
        const { page, context, heard, told, send } = await visit(addressOf(gate.origin, channel));
        await eventually(told, ['open']);
        const texts = ['a', 'b', '', 'two\nlines', 'c\r', 'd\re', '!open {}', 'é\u2028\u0000', ' ', 'data: x', '', '\ufeffmark', 'y', 'z'.repeat(200000)];
        await send(...texts);
        await page.evaluate(() => globalThis.channel.send(new Uint8Array([10, 0, 255])));
        await send('last');
        await eventually(heard, [...texts, '10,0,255', 'last']);
        assert.equal(await way(page), WAYS.indexOf(only));
        await page.evaluate(() => { globalThis.channel.send('bye'); globalThis.channel.close(); });
        await eventually(told, ['open', 'close 1000']);
        await context.close();
      });
    }
  }

  test('a way that is silent gets company, and the one that works is taken first from then on', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node, { socket: 'hang', events: 'hold' });
    const url = addressOf(gate.origin, channel);
    const { page, context, heard, told } = await visit(url);
    await eventually(told, ['open']);
    assert.equal(await way(page), 2);
    await post(node, channel, 'one');
    await eventually(heard, ['one']);
    await page.reload();
    await dropTimers(page);
    await join(page, url, {});
    await eventually(told, ['open']);
    // The WebSocket is tried beside it, and takes over without a word.
    gate.blocked = {};
    await page.reload();
    await join(page, url, {});
    await eventually(() => way(page), 0);
    await post(node, channel, 'two');
    await eventually(heard, ['two']);
    assert.deepEqual(await told(), ['open']);
    await context.close();
  });

  test('a way that takes over while messages flow repeats none', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node, { socket: 'refuse', polls: 'refuse' });
    const url = addressOf(gate.origin, channel);
    const { page, context, heard, told } = await visit(url);
    await eventually(told, ['open']);
    assert.equal(await way(page), 1);
    Object.assign(gate, { blocked: {}, lateMs: 1000 });
    await page.reload();
    await join(page, url, { since: 'now' });
    await eventually(told, ['open']);
    const texts = Array.from({ length: 40 }, (_, n) => `${n}`);
    for (const text of texts) {
      await post(node, channel, text);
      await pause(40);
    }
    await eventually(heard, texts);
    assert.deepEqual([await way(page), await told()], [0, ['open']]);
    await context.close();
  });

  test('a page that is loaded again goes on where it was, and is told what the history has lost', async () => {
    const channel = await node.create('pub-sub', { history: { size: 3 } });
    const url = addressOf(node.origin, channel);
    const { page, context, heard, told } = await visit(url);
    await eventually(told, ['open']);
    await post(node, channel, '1');
    await eventually(heard, ['1']);
    await page.goto('about:blank');
    for (const text of ['2', '3', '4']) await post(node, channel, text);
    await page.goBack();
    await join(page, url, {});
    await eventually(heard, ['2', '3', '4']);
    assert.deepEqual(await told(), ['open']);
    await page.goto('about:blank');
    for (const text of ['5', '6', '7', '8', '9']) await post(node, channel, text);
    await page.goBack();
    await join(page, url, {});
    await eventually(heard, ['7', '8', '9']);
    assert.deepEqual(await told(), ['open', 'gap 2']);
    await context.close();
  });

  test('offline, frozen and on a line that has died unnoticed it waits, and goes on at once', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node);
    const { page, context, heard, told, send } = await visit(addressOf(gate.origin, channel));
    await eventually(told, ['open']);
    await dropTimers(page);
    await context.setOffline(true);
    gate.isDown = true;
    gate.cut();
    await eventually(() => page.evaluate(() => globalThis.channel.readyState), 0);
    await send('written offline');
    await post(node, channel, 'meanwhile');
    gate.isDown = false;
    await context.setOffline(false);
    await eventually(heard, ['meanwhile', 'written offline']);
    await page.evaluate('restoreTimers()');
    const devtools = await context.newCDPSession(page);
    await devtools.send('Page.setWebLifecycleState', { state: 'frozen' });
    gate.cut();
    await post(node, channel, 'while frozen');
    await pause(1000);
    await devtools.send('Page.setWebLifecycleState', { state: 'active' });
    await eventually(heard, ['meanwhile', 'written offline', 'while frozen']);
    // The clock says that nothing was heard for long, and somebody looks again.
    gate.freeze();
    await post(node, channel, 'into the void');
    await page.evaluate(() => {
      const now = Date.now;
      Date.now = () => now() + 60000;
      document.dispatchEvent(new Event('visibilitychange'));
    });
    // The client's own timer would notice the silence after 40 seconds at the earliest.
    await eventually(heard, ['meanwhile', 'written offline', 'while frozen', 'into the void'], 35000);
    await context.close();
  });

  test('a line that has died unnoticed is left once the relay has been silent for long', async () => {
    // The server disconnects a browser that needs longer than this for a pong.
    const pingMs = 2000;
    const lively = await another({ WRS_PING_INTERVAL: String(pingMs) });
    const channel = await lively.create('pub-sub', HISTORY);
    const gate = await gateTo(lively);
    const context = await browser.newContext();
    await context.clock.install();
    const { heard, told } = await visit(addressOf(gate.origin, channel), {}, context);
    await eventually(told, ['open']);
    await pause(pingMs + 500);
    gate.freeze();
    await post(lively, channel, 'into the void');
    await context.clock.fastForward(3000);
    await pause(1000);
    assert.deepEqual(await heard(), []);
    await context.clock.fastForward(10000);
    await eventually(heard, ['into the void']);
    assert.deepEqual(await told(), ['open']);
    await context.close();
  });

  for (const only of WAYS.slice(0, 2)) {
    test(`${only}: a connection that goes silent before its first heartbeat is replaced`, async () => {
      const quiet = await another({ WRS_PING_INTERVAL: '10m' });
      const channel = await quiet.create('pub-sub', HISTORY);
      const gate = await gateTo(quiet, except(only));
      const context = await browser.newContext();
      await context.clock.install();
      const { page, heard, told } = await visit(addressOf(gate.origin, channel), {}, context);
      await page.evaluate(async ([origin, relay, { id, token }]) => {
        const subscription = (await import(`${origin}/wrs.js`)).connect(relay).subscribe(id, { token });
        subscription.onmessage = ({ data }) => globalThis.heard.push(data);
        await new Promise((resolve) => { subscription.onopen = resolve; });
      }, [node.origin, gate.origin, channel]);
      await eventually(told, ['open']);
      gate.mute();
      await post(quiet, channel, 'missed');
      // An event stream has its own interval of 25 seconds.
      await context.clock.fastForward(only === 'socket' ? 910000 : 48000);
      await eventually(heard, ['missed', 'missed']);
      await context.close();
    });
  }

  test('a message without a receipt is not sent again when the relay has forgotten it', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node);
    const context = await browser.newContext();
    await context.clock.install();
    const { page, heard, told, send } = await visit(addressOf(gate.origin, channel), {}, context);
    await eventually(told, ['open']);
    await page.evaluate(() => { globalThis.channel.onerror = ({ data }) => { if (data) globalThis.told.push(`unsure of ${data}`); }; });
    gate.losesReceipts = 1;
    await send('one', 'two');
    await eventually(heard, ['one']);
    gate.isDown = true;
    gate.cut();
    await pause(500);
    await context.clock.fastForward(6 * 60000);
    Object.assign(gate, { isDown: false, losesReceipts: 0 });
    await page.evaluate(() => dispatchEvent(new Event('online')));
    await eventually(heard, ['one', 'two']);
    assert.deepEqual((await told()).filter((word) => word !== 'open'), ['unsure of one']);
    await context.close();
  });

  test('a page that sends and closes at once is heard, and does not wait for a relay that is gone', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node);
    const { page, context, heard } = await visit(addressOf(node.origin, channel));
    const speak = (url) => page.evaluate(async ([origin, address]) => {
      const { join: enter } = await import(`${origin}/wrs.js`);
      const brief = enter(address);
      brief.send('brief');
      brief.close();
      return new Promise((done) => { brief.onclose = ({ code, wasClean }) => done([code, wasClean]); });
    }, [node.origin, url]);
    assert.deepEqual(await speak(addressOf(gate.origin, channel)), [1000, true]);
    await eventually(heard, ['brief']);
    gate.isDown = true;
    gate.cut();
    assert.deepEqual(await speak(addressOf(gate.origin, channel)), [1000, false]);
    await context.close();
  });

  test('what is refused ends or is reported, and nothing is asked for in a loop', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node);
    for (const [wrong, code] of [[{ token: 'wrong' }, 4401], [{ since: 'yesterday' }, 4400]]) {
      const { context, told } = await visit(addressOf(gate.origin, channel), wrong);
      await eventually(told, [`close ${code}`]);
      const asked = gate.seen.length;
      await pause(1500);
      assert.equal(gate.seen.length, asked);
      await context.close();
    }
    const { page, context, heard, told, send } = await visit(addressOf(gate.origin, channel));
    await eventually(told, ['open']);
    await page.evaluate(() => { globalThis.channel.onerror = ({ code, data }) => globalThis.told.push(`error ${code} ${data?.length}`); });
    await send('before', 'x'.repeat(1100000), 'after');
    await eventually(heard, ['before', 'after']);
    assert.deepEqual(await told(), ['open', 'error 413 1']);
    // A proxy's word is not the relay's: the channel goes on.
    gate.blocked = { posts: 'refuse' };
    await send('a', 'b');
    await eventually(told, ['open', 'error 413 1', 'error 403 1', 'error 403 1']);
    gate.blocked = {};
    await send('c');
    await eventually(heard, ['before', 'after', 'c']);
    assert.match(await page.evaluate(() => { try { return globalThis.channel.send('x'.repeat(17 << 20)); } catch (error) { return error.message; } }), /send queue would exceed/);
    await fetch(`${node.origin}/channels/${channel.id}`, { method: 'DELETE' });
    await eventually(async () => (await told()).at(-1), 'close 4404');
    await context.close();
  });

  for (const only of WAYS) {
    test(`${only}: a token that is revoked, or whose time is over, ends the client for good`, async () => {
      const channel = await node.create('pub-sub', HISTORY);
      const tokens = `${node.origin}/channels/${channel.id}/tokens`;
      const headers = { Authorization: `Bearer ${channel.token}` };
      const ends = {
        revoked: (gate, revoke) => revoke(),
        async 'revoked while it was away'(gate, revoke) {
          gate.isDown = true;
          gate.cut();
          await revoke();
          Object.assign(gate, { isDown: false, blocked: {} });
        },
        'over in time': () => {},
      };
      const ended = [];
      for (const [how, end] of Object.entries(ends)) {
        const gate = await gateTo(node, except(only));
        // The page opens first, so that a slow browser does not use up the token's lifetime.
        const { page, context, told } = await visit(addressOf(node.origin, channel));
        await page.evaluate(() => globalThis.channel.close());
        const ttl = how === 'over in time' ? '2s' : '1h';
        const given = await (await fetch(tokens, { method: 'POST', headers, body: JSON.stringify({ may: ['receive'], ttl }) })).json();
        await join(page, addressOf(gate.origin, { ...channel, token: given.token }), {});
        await eventually(told, ['open']);
        await end(gate, async () => assert.equal((await fetch(`${tokens}/${given.data.id}`, { method: 'DELETE', headers })).status, 200));
        await eventually(async () => (await told()).at(-1), 'close 4401');
        ended.push({ how, gate, context, asked: gate.seen.length });
      }
      await pause(1000);
      for (const { how, gate, context, asked } of ended) {
        assert.equal(gate.seen.length, asked, `${how}: it has given up`);
        await context.close();
      }
    });
  }

  test('whoever may only send does so by every way, and stays when a way is lost', async () => {
    for (const history of [HISTORY, {}]) {
      const channel = await node.create('pub-sub', history);
      const headers = { Authorization: `Bearer ${channel.token}` };
      const tokens = `${node.origin}/channels/${channel.id}/tokens`;
      const given = await (await fetch(tokens, { method: 'POST', headers, body: '{"may":["send"]}' })).json();
      const listener = await visit(addressOf(node.origin, channel));
      await eventually(listener.told, ['open']);
      const gate = await gateTo(node);
      const speaker = await visit(addressOf(gate.origin, { ...channel, token: given.token }));
      await eventually(speaker.told, ['open']);
      await speaker.send('by socket');
      await eventually(listener.heard, ['by socket']);
      gate.blocked = { socket: 'refuse' };
      gate.cut();
      await eventually(speaker.told, ['open', 'open']);
      await speaker.send('by request');
      await eventually(listener.heard, ['by socket', 'by request']);
      await fetch(`${tokens}/${given.data.id}`, { method: 'DELETE', headers });
      await speaker.send('too late');
      await eventually(speaker.told, ['open', 'open', 'close 4401']);
      assert.deepEqual([await listener.heard(), await speaker.heard()], [['by socket', 'by request'], []]);
      await Promise.all([listener, speaker].map((one) => one.context.close()));
    }
  });

  async function scopedToken({ id, token }, may) {
    const request = { method: 'POST', headers: { Authorization: `Bearer ${token}` }, body: JSON.stringify({ may }) };
    return { id, token: (await (await fetch(`${node.origin}/channels/${id}/tokens`, request)).json()).token };
  }

  test('a send-only token loses nothing in a broken connection', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node);
    const { context, told, send } = await visit(addressOf(gate.origin, await scopedToken(channel, ['send'])));
    const stored = async () => (await (await fetch(`${node.origin}/channels/${channel.id}/messages?token=${channel.token}`)).json()).data;
    await eventually(told, ['open']);
    gate.freeze();
    gate.losesReceipts = 1;
    await send('one', 'two');
    await eventually(async () => (await stored()).length, 1);
    gate.losesReceipts = 0;
    gate.cut();
    await eventually(async () => (await stored()).map(({ data }) => data), ['one', 'two']);
    await context.close();
  });

  test('opens where localStorage is missing, blocked or full', async () => {
    const channel = await node.create('pub-sub');
    for (const breakStorage of [
      () => Object.defineProperty(globalThis, 'localStorage', { value: null }),
      () => Object.defineProperty(globalThis, 'localStorage', { get() { throw new Error('blocked'); } }),
      () => {
        for (let size = 1 << 22; size >= 1; size >>= 1) {
          try { localStorage.setItem(`${size}`, 'x'.repeat(size)); } catch { /* Try less. */ }
        }
      },
    ]) {
      const context = await browser.newContext();
      await context.addInitScript(breakStorage);
      const { told } = await visit(addressOf(node.origin, channel), {}, context);
      await eventually(told, ['open']);
      await context.close();
    }
  });

  for (const only of WAYS) {
    test(`${only}: echo=false skips own messages on a channel with a history, even if they arrive before their receipt`, async () => {
      const channel = await node.create('pub-sub', HISTORY);
      const gate = await gateTo(node, except(only));
      const { page, context, heard, told, send } = await visit(`${addressOf(gate.origin, channel)}&echo=false`);
      const cursor = () => page.evaluate(() => globalThis.channel.cursor.split('-')[1]);
      const stored = async () => (await (await fetch(`${node.origin}/channels/${channel.id}/messages?token=${channel.token}`)).json()).data.length;
      await eventually(told, ['open']);
      gate.losesReceipts = 1;
      await send('same', 'a', 'b');
      await eventually(stored, 1);
      await post(node, channel, 'same');
      await pause(100);
      assert.deepEqual([await heard(), await cursor()], [[], '0'], 'the cursor does not pass undelivered messages');
      gate.losesReceipts = 0;
      await page.evaluate(() => {
        globalThis.channel.send(new Uint8Array([1, 2]));
        dispatchEvent(new Event('online'));
      });
      await eventually(stored, 5);
      await post(node, channel, 'last');
      await eventually(heard, ['same', 'last']);
      assert.equal(await cursor(), '6');
      await context.close();
    });
  }

  test('the channels of a page together stay within the keepalive quota', async () => {
    const channel = await node.create('pub-sub');
    const gate = await gateTo(node, { socket: 'refuse' });
    const { page, context, heard, told } = await visit(addressOf(node.origin, channel));
    await eventually(told, ['open']);
    await page.evaluate(async ([origin, address]) => {
      const { join: enter } = await import(`${origin}/wrs.js`);
      const channels = [1, 2, 3].map(() => enter(address));
      await Promise.all(channels.map((one) => new Promise((done) => { one.onopen = done; })));
      for (const one of channels) for (let n = 0; n < 4; n += 1) one.send(`\n${'€'.repeat(14000)}`);
    }, [node.origin, addressOf(gate.origin, channel)]);
    await eventually(async () => (await heard()).length, 12);
    await context.close();
  });

  test('a rejected message does not reset the cursor', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node);
    const { page, context, heard, send } = await visit(addressOf(gate.origin, await scopedToken(channel, ['receive'])), { confirm: false, since: -5 });
    await post(node, channel, 'one');
    await eventually(heard, ['one']);
    await send('not allowed');
    await eventually(async () => /may-not-send/.test((await heard())[1]), true);
    for (const cursor of await page.evaluate(() => [globalThis.channel.cursor, sessionStorage.getItem('cursor')])) assert.match(cursor, /-1$/);
    gate.cut();
    await post(node, channel, 'two');
    await eventually(async () => (await heard()).slice(2), ['two']);
    await context.close();
  });

  test('reports an error when other streams use all of the connections that the browser allows', async () => {
    const channel = await node.create('pub-sub', HISTORY);
    const gate = await gateTo(node, { socket: 'refuse' });
    const context = await browser.newContext();
    await context.clock.install();
    const { page, told } = await visit(addressOf(node.origin, channel), {}, context);
    await page.evaluate(async (url) => {
      globalThis.streams = await Promise.all([1, 2, 3, 4, 5, 6].map((n) => fetch(`${url}&n=${n}`)));
      globalThis.channel.close();
    }, `${gate.origin}/channels/${channel.id}/events?token=${channel.token}`);
    await join(page, addressOf(gate.origin, channel), {});
    await page.evaluate(() => { globalThis.channel.onerror = ({ code, message }) => globalThis.told.push(`${code} ${message}`); });
    await context.clock.runFor(16000);
    assert.match((await told()).join(), /^1006 .*connection limit/);
    await page.evaluate(() => Promise.all(globalThis.streams.map(({ body }) => body.cancel())));
    await eventually(async () => (await told()).at(-1), 'open');
    await context.close();
  });

  test('nodes are killed one after the other, and nothing is missing', { timeout: CUTS_MS + 180000 }, async () => {
    const cluster = await Promise.all([1, 2, 3].map(() => another()));
    const about = async (one) => (await (await fetch(`${one.origin}/cluster`)).json()).data;
    const live = async () => (await about(cluster[0])).nodes.filter((one) => one.live).map(({ id }) => id).sort();
    const enter = async (newcomer, member) => {
      const { id, nodes: known } = await about(member);
      const { address } = known.find((one) => one.id === id);
      // Until the others have noticed who is gone, nobody joins.
      const ask = () => fetch(`${newcomer.origin}/cluster/join/${address}`, { method: 'POST' });
      await eventually(async () => (await ask()).status, 200);
    };
    for (const other of cluster.slice(1)) await enter(other, cluster[0]);
    // The addresses stay when a node is followed by another.
    const doors = await Promise.all(cluster.map((one) => gateTo(one)));
    const channel = await cluster[1].create('pub-sub', HISTORY);
    const { page, context, heard, told } = await visit(doors.map((door) => addressOf(door.origin, channel)));
    await eventually(told, ['open']);
    await page.evaluate(() => {
      globalThis.sent = 0;
      globalThis.sending = setInterval(() => globalThis.channel.send(`own ${globalThis.sent++}`), 50);
    });
    const end = Date.now() + CUTS_MS;
    let killed = 0;
    do {
      await pause(1500);
      const door = doors[killed % doors.length];
      const { id: dead } = await about(door.node);
      await door.node.kill();
      killed += 1;
      door.cut();
      cluster.splice(cluster.indexOf(door.node), 1);
      const newcomer = await another();
      await enter(newcomer, cluster[0]);
      cluster.push(newcomer);
      door.node = newcomer;
      // One may die at a time: the others have to have noticed, and share what it had.
      const all = (await Promise.all(cluster.map(about))).map(({ id }) => id).sort();
      await eventually(live, all);
      await eventually(async () => (await fetch(`${cluster[0].origin}/cluster/${dead}`, { method: 'DELETE' })).ok, true);
    } while (Date.now() < end);
    const sent = await page.evaluate(() => { clearInterval(globalThis.sending); return globalThis.sent; });
    await eventually(async () => (await heard()).length >= sent, true);
    assert.deepEqual(await heard(), Array.from({ length: sent }, (_, n) => `own ${n}`));
    assert.deepEqual((await told()).filter((word) => word !== 'open'), []);
    console.log(`${killed} nodes killed, ${sent} sent`);
    await context.close();
  });

  // All three at the same time, so that a long run takes no longer than one of them.
  const together = { concurrency: WAYS.length, timeout: CUTS_MS + 120000 };
  test('cut at random: nothing is missed, doubled or out of order', together, (all) => Promise.all(WAYS.map((only) => (
    all.test(only, async () => {
      const channel = await node.create('pub-sub', HISTORY);
      const gate = await gateTo(node, except(only));
      const { page, context, heard, told } = await visit(addressOf(gate.origin, channel));
      await eventually(told, ['open']);
      await page.evaluate(() => {
        globalThis.sent = 0;
        globalThis.sending = setInterval(() => { for (let n = 0; n < 3; n += 1) globalThis.channel.send(`own ${globalThis.sent++}`); }, 40);
      });
      gate.losesReceipts = 0.05;
      const end = Date.now() + CUTS_MS;
      let [cuts, posted, next] = [0, 0, Date.now() + 500];
      while (Date.now() < end) {
        await post(node, channel, `other ${posted++}`);
        await pause(20);
        if (Date.now() > next) {
          gate.cut();
          cuts += 1;
          next = Date.now() + 200 + Math.random() * 3000;
        }
      }
      gate.losesReceipts = 0;
      const sent = await page.evaluate(() => { clearInterval(globalThis.sending); return globalThis.sent; });
      await eventually(async () => (await heard()).length >= sent + posted, true);
      await pause(500);
      const all = await heard();
      for (const [who, count] of [['own', sent], ['other', posted]]) {
        assert.deepEqual(all.filter((text) => text.startsWith(who)), Array.from({ length: count }, (_, n) => `${who} ${n}`));
      }
      assert.deepEqual((await told()).filter((word) => word !== 'open'), []);
      console.log(`${only}: ${cuts} cuts, ${sent} sent, ${posted + sent} heard`);
      await context.close();
    })
  ))));
});
