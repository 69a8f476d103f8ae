// `wrs-client/react` from the installed package, in Chromium and in React's strict mode.

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { ROOT, createProject } from './installed.mjs';
import { startNode } from './node_of_wrs.mjs';
import { describeOnTransports, useTransport } from './transports.mjs';
import { PATIENCE_MS, SETTINGS, manage, sign, startSite } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const read = (path) => readFileSync(join(ROOT, path), 'utf8');
const open = (channels) => [{ channels, may: ['receive', 'send'] }];
const namespaces = (durable) => JSON.stringify({
  ...JSON.parse(SETTINGS.WRS_NAMESPACES),
  room: { pattern: 'pub-sub', durable, history: { size: 1000 }, presence: true, presenceState: true, allow: open('room:*') },
  stream: { pattern: 'pub-sub', durable, history: { size: 1000 }, closable: true, allow: open('stream:*') },
});

let project;
let node;
let browser;
let site;
before(async () => {
  if (withoutChromium) return;
  project = createProject();
  node = await startNode({ ...SETTINGS, WRS_NAMESPACES: namespaces(false) });
  // Fast Refresh must be in place before React loads.
  project.write('refresh.js', "require('react-refresh/runtime').injectIntoGlobalHook(globalThis);");
  const script = await project.bundle(`import './refresh.js';\n${read('tests/browser/hooks_page.jsx')}`);
  site = await startSite({ '/': () => ['text/html', '<body><script type="module" src="/app.js"></script>'], '/app.js': () => ['text/javascript', script] });
  browser = await startBrowser();
});
after(async () => {
  project?.remove();
  site?.close();
  await Promise.all([browser?.close(), node?.stop()]);
});

let names = 0;

describeOnTransports('wrs-client/react', { skip: withoutChromium, concurrency: 4 }, (transport) => {
  const unique = (...prefixes) => prefixes.map((prefix) => `${prefix}${names++}`);
  const post = (channel, body, server = node) => manage(server, 'POST', `/channels/${channel}/messages`, body);
  const connectionsOf = async (user) => (await manage(node, 'GET', `/connections?user=${user}`)).map(({ client }) => client);
  const countOf = async (user) => (await connectionsOf(user)).length;
  const clientsOf = async (channel) => (await manage(node, 'GET', `/channels/${channel}`)).clients;
  const messagesOf = (channel, options) => ({ hook: 'useChannel', channel, options });
  const presenceOf = (channel) => ({ hook: 'usePresence', channel });
  const streamOf = (channel) => ({ hook: 'useStream', channel });
  const RELAY = { hook: 'useRelay' };

  // Any warning of React and any uncaught error fails the test.
  async function openPage(t, origin) {
    const page = await browser.newPage();
    const problems = [];
    page.on('pageerror', (error) => problems.push(error.stack));
    page.on('console', (message) => message.type() === 'error' && !/WebSocket connection|Failed to load/.test(message.text()) && problems.push(message.text()));
    t.after(() => page.close().then(() => assert.deepEqual(problems, [])));
    await useTransport(page, transport);
    await page.goto(origin);
    return page;
  }

  async function mount(t, user, probes, changes = {}) {
    const page = await openPage(t, site.origin);
    const provider = { url: node.origin, user, token: sign(user), ...changes };
    const operations = [];
    page.on('websocket', (socket) => socket.on('framesent', ({ payload }) => operations.push(JSON.parse(payload))));
    page.on('response', (response) => {
      const query = new URL(response.url()).searchParams;
      if (query.get('channels')) operations.push({ op: 'subscribe', since: query.get('since') });
    });
    const tab = {
      page,
      subscribed: () => operations.filter(({ op }) => op === 'subscribe').map(({ since }) => since),
      render: (probes, changes) => page.evaluate((all) => globalThis.render(...all), [Object.assign(provider, changes), probes]),
      // A probe's result, with the data of its messages and the code of its error.
      result: (name) => page.evaluate((name) => {
        const { messages, error, relay, ...rest } = globalThis.results[name] ?? {};
        return JSON.parse(JSON.stringify({ ...rest, messages: messages?.map(({ data }) => data), error: error?.code ?? error, user: relay?.user }));
      }, name),
      shows: (name, wanted) => soon(async () => {
        const result = await tab.result(name);
        return Object.fromEntries(Object.keys(wanted).map((key) => [key, result[key]]));
      }, wanted),
      call: (name, method, value) => page.evaluate(([name, method, value]) => globalThis.results[name][method](value), [name, method, value]),
      global: (name) => page.evaluate((name) => globalThis[name], name),
    };
    await tab.render(probes);
    await soon(() => page.evaluate(() => Object.keys(globalThis.results)), Object.keys(probes));
    return tab;
  }

  // A server with a data directory, behind a proxy that keeps its address. `start` starts it again.
  async function startDurable(t) {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-react-'));
    const start = async () => {
      const server = await startNode({ ...SETTINGS, WRS_NAMESPACES: namespaces(true), WRS_DATA_DIR: folder });
      await soon(async () => (await fetch(`${server.origin}/readyz`)).status, 200);
      return server;
    };
    const gate = await openGate(await start());
    t.after(() => gate.close().then(() => gate.node.stop()).then(() => rmSync(folder, { recursive: true })));
    return { gate, start };
  }

  test('messages, presence and a stream survive a reload and a killed server', async (t) => {
    const { gate, start } = await startDurable(t);
    const write = (fields, path = 'messages') => manage(gate.node, 'POST', `/channels/stream:1/${path}`, JSON.stringify({ attempt: 1, ...fields }));
    const probes = { relay: RELAY, room: messagesOf('room:1', { since: -50 }), online: presenceOf('room:1'), answer: streamOf('stream:1') };
    const tab = await mount(t, 'ada', probes, { url: gate.origin });
    await tab.shows('answer', { status: 'waiting' });
    await tab.call('room', 'publish', 'one');
    await write({ text: 'a', progress: 1 });
    await tab.shows('answer', { text: 'a', progress: 1, status: 'streaming' });

    await tab.page.reload();
    await write({ text: 'b' });
    await tab.render(probes);
    await tab.shows('room', { messages: ['one'], status: 'open' });
    await tab.shows('answer', { text: 'ab' });

    await gate.node.kill();
    await tab.shows('relay', { status: 'connecting', error: 1006 });
    await Promise.all(['room', 'online'].map((name) => tab.shows(name, { status: 'connecting' })));
    const receipt = tab.call('room', 'publish', 'two');
    gate.node = await start();
    await write({ text: 'c' });
    await write({ end: 'done', result: { ok: true } }, 'close');
    await tab.page.evaluate(() => dispatchEvent(new Event('online')));
    await receipt;
    await tab.shows('room', { messages: ['one', 'two'], hasGap: false, status: 'open', error: null });
    await tab.shows('online', { users: [{ user: 'ada', info: null }] });
    await tab.shows('answer', { text: 'abc', progress: 1, result: { ok: true }, error: null, status: 'done' });
    await tab.shows('relay', { status: 'open', error: null, user: 'ada' });
  });

  test("a writer's 2,000 chunks arrive exactly, despite a reload and a killed server", async (t) => {
    const { gate, start } = await startDurable(t);
    const probes = { answer: streamOf('stream:1') };
    const tab = await mount(t, 'ada', probes, { url: gate.origin });
    const chunks = Array.from({ length: 2000 }, (_, index) => `${index}é `);
    let restart;
    await new Relay(gate.origin, SETTINGS.WRS_AUTH_TOKEN, { retryFor: 120 }).stream('stream:1', async (out) => {
      for (const [index, chunk] of chunks.entries()) {
        out.write(chunk);
        if (index === 500) await tab.page.reload().then(() => tab.render(probes));
        if (index === 1000) await tab.shows('answer', { status: 'streaming' });
        if (index === 1100) restart = gate.node.kill().then(start).then((server) => { gate.node = server; });
        await pause(1);
      }
      return 'complete';
    });
    await restart;
    await tab.shows('answer', { text: chunks.join(''), result: 'complete', status: 'done' });
  });

  test('a page has one connection after 25 hot reloads, and none after it unmounts', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const tab = await mount(t, user, { room: messagesOf(room, { since: 'all' }), online: presenceOf(room) });
    await post(room, 'hello');
    await tab.shows('room', { messages: ['hello'] });
    // A fallback also asks for a token whenever it tries a WebSocket.
    if (transport === 'websocket') assert.equal((await tab.global('tokenCalls')).length, 1);
    for (let version = 1; version <= 25; version += 1) {
      await tab.page.evaluate((version) => globalThis.hotReload(version), version);
      await soon(() => tab.global('version'), version);
      await tab.shows('room', { messages: ['hello'], status: 'open' });
    }
    // Every second reload has remounted the provider.
    if (transport === 'websocket') assert.equal((await tab.global('tokenCalls')).length, 13);
    await soon(() => countOf(user), 1);
    await post(room, 'last');
    await soon(async () => (await tab.global('received')).filter((line) => line.endsWith('last')), ['room@25 last']);
    await tab.page.evaluate(() => globalThis.render(null));
    await soon(() => countOf(user), 0);
    await assert.rejects(tab.call('room', 'publish', 'late'), /unmounted/);
  });

  test('a new user or URL reconnects, and a new token function does not', async (t) => {
    const [ada, bob, room] = unique('ada', 'bob', 'room:');
    const probes = { relay: RELAY, room: messagesOf(room) };
    const tab = await mount(t, ada, probes);
    await tab.shows('room', { status: 'open' });
    const [connections, token] = [await connectionsOf(ada), sign(ada, { jti: 'new' })];
    await tab.render(probes, { token, url: [node.origin] });
    await post(room, 'for ada');
    await tab.shows('room', { messages: ['for ada'] });
    await tab.page.evaluate(() => globalThis.results.relay.relay.refresh());
    assert.deepEqual([await connectionsOf(ada), tab.subscribed(), (await tab.global('tokenCalls')).at(-1)], [connections, ['now'], token]);

    await tab.render(probes, { user: bob, token: sign(bob) });
    await tab.shows('relay', { user: bob });
    await tab.shows('room', { messages: [], status: 'open' });
    await soon(() => countOf(ada), 0);
    const [first] = await connectionsOf(bob);
    await tab.render(probes, { url: `${node.origin}/` });
    await soon(async () => (await connectionsOf(bob)).map((client) => client === first), [false]);
  });

  test('hooks share one subscription, which closes with the last of them', async (t) => {
    const [user, room] = unique('ada', 'room:');
    for (const text of ['a', 'b', 'c', 'd']) await post(room, text);
    const [online, first, second] = [presenceOf(room), messagesOf(room, { since: -3 }), messagesOf(room, { since: 'all', keep: 2 })];
    const tab = await mount(t, user, { online, first, second, none: messagesOf(null) });
    await tab.shows('first', { messages: ['b', 'c', 'd'] });
    await tab.shows('second', { messages: ['c', 'd'] });
    await tab.shows('none', { messages: [], status: 'closed', error: null });
    await tab.render({ second, late: messagesOf(room), lateOnline: online });
    await tab.shows('late', { messages: ['b', 'c', 'd'], status: 'open' });
    await tab.shows('lateOnline', { users: [{ user, info: null }] });
    assert.deepEqual([tab.subscribed(), await clientsOf(room)], [['-3', 'all'], 1]);
    await tab.render({});
    await soon(() => clientsOf(room), 0);
    await soon(() => countOf(user), 1);
  });

  test('useChannel decides where to start, also after usePresence', async (t) => {
    const [user, room, other] = unique('ada', 'room:', 'room:');
    for (const text of ['a', 'b', '{"x":1}']) await post(room, text);
    const tab = await mount(t, user, { online: presenceOf(room) });
    await tab.shows('online', { status: 'open' });
    await tab.render({ online: presenceOf(room), room: messagesOf(room, { since: -2 }) });
    await tab.shows('room', { messages: ['b', '{"x":1}'] });
    await tab.shows('online', { users: [{ user, info: null }] });
    const { cursor, time, parsed } = await tab.page.evaluate(() => ({ ...globalThis.results.room.messages[1], parsed: globalThis.results.room.messages[1].json() }));
    assert.deepEqual([cursor.split('-')[1], typeof time, parsed], ['3', 'number', { x: 1 }]);
    await tab.render({ room: messagesOf(other) });
    await tab.shows('room', { messages: [], status: 'open' });
    await soon(() => clientsOf(room), 0);
  });

  test('a useStream that mounts later reads from the start, and repeats no message of useChannel', async (t) => {
    const [user, stream] = unique('ada', 'stream:');
    const chunks = ['a', 'b', 'c'].map((text) => JSON.stringify({ attempt: 1, text }));
    await post(stream, chunks[0]);
    const tab = await mount(t, user, { raw: messagesOf(stream) });
    await tab.shows('raw', { status: 'open' });
    await post(stream, chunks[1]);
    await tab.shows('raw', { messages: [chunks[1]] });
    await tab.render({ raw: messagesOf(stream), answer: streamOf(stream) });
    await post(stream, chunks[2]);
    await tab.shows('answer', { text: 'abc' });
    await tab.shows('raw', { messages: chunks.slice(1) });
  });

  test('a burst renders at most once per frame, and not where only presence is used', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const tab = await mount(t, user, { room: messagesOf(room), online: presenceOf(room) });
    await tab.shows('online', { status: 'open', users: [{ user, info: null }] });
    const before = await tab.page.evaluate(() => {
      globalThis.frameCount = 0;
      const count = () => {
        globalThis.frameCount += 1;
        globalThis.requestAnimationFrame(count);
      };
      count();
      return { ...globalThis.commits };
    });
    const texts = Array.from({ length: 900 }, (_, index) => String(index));
    await manage(node, 'POST', `/channels/${room}/messages`, texts.join('\n'), { 'Content-Type': 'application/x-ndjson' });
    await tab.shows('room', { messages: texts.slice(-200) });
    const [commits, frames] = await tab.page.evaluate(() => [globalThis.commits, globalThis.frameCount]);
    assert.ok(commits.room - before.room <= Math.min(frames, 300), `${commits.room - before.room} renders in ${frames} frames`);
    assert.deepEqual([commits.online, (await tab.global('received')).length], [before.online, texts.length]);
  });

  test('a page without frames still gets its messages', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const tab = await mount(t, user, { room: messagesOf(room) });
    await tab.shows('room', { status: 'open' });
    await tab.page.evaluate(() => { globalThis.requestAnimationFrame = () => 0; });
    await post(room, 'hidden');
    await tab.shows('room', { messages: ['hidden'] });
  });

  test('others has the states of other connections', async (t) => {
    const [ada, bob, room] = unique('ada', 'bob', 'room:');
    const probes = { online: presenceOf(room), room: messagesOf(room) };
    const [first, second] = await Promise.all([mount(t, ada, probes), mount(t, bob, probes, { token: sign(bob, { wrs: { info: 'Bob' } }) })]);
    const others = async (tab) => (await tab.result('online')).others.map(({ member, user, state }) => [typeof member, user, state]);
    await soon(async () => (await first.result('online')).users?.sort((a, b) => a.user.localeCompare(b.user)), [{ user: ada, info: null }, { user: bob, info: 'Bob' }]);
    await Promise.all([first.call('online', 'setState', { x: 1 }), second.call('online', 'setState', { x: 2 })]);
    await soon(() => Promise.all([first, second].map(others)), [[['string', bob, { x: 2 }]], [['string', ada, { x: 1 }]]]);
    await first.call('online', 'setState', 'x'.repeat(2000));
    await first.shows('online', { status: 'open', error: 413 });
    // The state ends with its hook, although the subscription continues.
    await second.render({ room: probes.room });
    await soon(() => others(first), []);
  });

  test('a new token string keeps the connection and all state, unless it is for another user', async (t) => {
    const [ada, bob, room] = unique('ada', 'bob', 'room:');
    const probes = { relay: RELAY, room: messagesOf(room), replayed: messagesOf(room, { since: -50 }), online: presenceOf(room), denied: messagesOf(`user:${ada}`) };
    const tab = await mount(t, ada, probes, { isTokenFixed: true, token: sign(ada, { wrs: { receive: ['room:*'], send: ['room:*'] } }) });
    await Promise.all(['room', 'replayed'].map((name) => tab.shows(name, { status: 'open' })));
    await tab.shows('denied', { error: 4403 });
    await tab.call('room', 'publish', 'one');
    await tab.shows('replayed', { messages: ['one'] });
    // An event stream is replaced for each new subscription, so this counts how often the client has connected.
    await tab.page.evaluate(() => {
      const { relay } = globalThis.results.relay;
      globalThis.reconnects = 0;
      relay.onopen = relay.onclose = () => { globalThis.reconnects += 1; };
    });
    await tab.render(probes, { token: sign(ada) });
    await tab.shows('denied', { status: 'open', error: null });
    await tab.shows('room', { messages: ['one'], hasGap: false });
    assert.deepEqual([await tab.global('reconnects'), (await tab.global('received')).sort()], [0, ['replayed@0 one', 'room@0 one']]);

    await tab.render(probes, { token: sign(bob) });
    await tab.shows('relay', { user: bob });
    await tab.shows('room', { messages: [], status: 'open' });
  });

  test('hooks that were hidden by Activity, with or without their provider, miss nothing', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const tab = await mount(t, user, { room: messagesOf(room) });
    await tab.shows('room', { status: 'open' });
    await tab.render({ room: { ...messagesOf(room), isHidden: true } });
    await soon(() => clientsOf(room), 0);
    await post(room, 'one');
    await tab.render({ room: messagesOf(room) });
    await tab.shows('room', { messages: ['one'] });
    await tab.render({ room: messagesOf(room) }, { isHidden: true });
    await soon(() => countOf(user), 0);
    await post(room, 'two');
    await tab.render({ room: messagesOf(room) }, { isHidden: false });
    await tab.shows('room', { messages: ['one', 'two'], hasGap: false, status: 'open' });
  });

  test('a view from outside outlives its component, and the provider leaves its client open', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const tab = await mount(t, user, {});
    await tab.page.evaluate(([url, token, room]) => {
      globalThis.client = globalThis.createClient({ url, token });
      globalThis.view = globalThis.client.channel(room);
    }, [node.origin, sign(user), room]);
    const probes = { outside: { hook: 'useView' }, online: presenceOf(room) };
    await tab.render(probes, { hasClient: true });
    await tab.shows('outside', { status: 'open' });
    await tab.page.evaluate(() => globalThis.render(null));
    await soon(() => clientsOf(room), 0);
    await post(room, 'while unmounted');
    await tab.render(probes);
    await tab.shows('outside', { messages: ['while unmounted'] });
    await tab.shows('online', { status: 'open' });
  });

  test('useLive reloads for a message with its latest function and interval, and not for a new function', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const probesOf = (label, interval) => ({ online: presenceOf(room), live: { hook: 'useLive', channel: room, options: { label, interval } } });
    const tab = await mount(t, user, { online: presenceOf(room) });
    await tab.shows('online', { status: 'open' });
    await tab.render(probesOf('old'));
    await tab.shows('live', { data: 'old 1', isStale: false });
    await tab.render({ ...probesOf('new', 300), relay: RELAY });
    await tab.shows('relay', { status: 'open' });
    await post(room, 'changed');
    await tab.shows('live', { data: 'old 1, new 2', isStale: false });
    await post(room, 'changed again');
    await tab.shows('live', { data: 'old 1, new 2', isStale: true });
    await tab.call('live', 'reload');
    await tab.shows('live', { data: 'old 1, new 2, new 3', isStale: false });
  });

  test('each gap clears the messages, and is reported', async (t) => {
    const [user, last] = unique('ada', 'last:');
    const gate = await openGate(node);
    t.after(gate.close);
    const tab = await mount(t, user, { room: messagesOf(last, { since: 'all' }) }, { url: gate.origin });
    await post(last, 'old');
    await tab.shows('room', { messages: ['old'], hasGap: false });
    for (const gaps of [1, 2]) {
      gate.mute();
      for (const text of ['missed', `new ${gaps}`]) await post(last, text);
      gate.cut();
      await tab.shows('room', { messages: [`new ${gaps}`], hasGap: true, gaps });
    }
    assert.deepEqual((await tab.global('received')).filter((line) => line.includes('lost')), ['room@0 lost 1', 'room@0 lost 1']);
  });

  test('a refusal sets error, and no hook throws', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const probes = { relay: RELAY, room: messagesOf('user:other'), online: presenceOf('user:other'), answer: streamOf('user:other'), invalid: messagesOf('a,b') };
    const tab = await mount(t, user, { ...probes, allowed: messagesOf(room) });
    await Promise.all(['room', 'online'].map((name) => tab.shows(name, { status: 'closed', error: 4403 })));
    await tab.shows('invalid', { status: 'closed', error: 4400 });
    await tab.shows('answer', { status: 'failed' });
    await tab.shows('allowed', { status: 'open', error: null });
    await tab.render(probes, { isTokenFixed: true, token: `${sign(user).slice(0, -8)}AAAAAAAA` });
    await Promise.all(['relay', 'room'].map((name) => tab.shows(name, { status: 'closed', error: 4401 })));
    await tab.render(probes, { url: 'http://' });
    await Promise.all(['relay', 'room'].map((name) => tab.shows(name, { status: 'closed', error: 0 })));
  });

  test('publish in the first effect waits for the connection', async (t) => {
    const [user, room] = unique('ada', 'room:');
    const tab = await mount(t, user, { room: { ...messagesOf(room, { since: 'all' }), publishOnMount: 'early' } });
    await tab.shows('room', { messages: ['early'] });
  });
});
