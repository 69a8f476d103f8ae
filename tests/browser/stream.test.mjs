// `readStream` from the installed package, in Chromium: every status, and attempts.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { createProject } from './installed.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, call, manage, sign, startSite } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const streams = (name, size) => ({ pattern: 'pub-sub', history: { size }, closable: true, allow: [{ channels: `${name}:*`, may: ['receive'] }] });
const EMPTY = { text: '', events: [], attempt: 1, progress: null, result: null, error: null };
const UNREADABLE = 'The stream has a message that is not a JSON object with a valid attempt, text and end.';

describe('readStream', { skip: withoutChromium, concurrency: 4 }, () => {
  let node;
  let browser;
  let site;
  before(async () => {
    const project = createProject();
    const script = await project.bundle("export { connect } from 'wrs-client'; export { readStream } from 'wrs-client/stream';").finally(project.remove);
    site = await startSite({ '/app.js': () => ['text/javascript', script] });
    node = await startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify({ stream: streams('stream', 100), short: streams('short', 2) }) });
    browser = await startBrowser();
  });
  after(async () => {
    site?.close();
    await Promise.all([browser?.close(), node?.stop()]);
  });

  // A message with `end` closes the stream, as the writers do.
  async function write(channel, ...messages) {
    for (const fields of messages) await manage(node, 'POST', `/channels/${channel}/${fields.end ? 'close' : 'messages'}`, JSON.stringify(fields));
  }

  async function read(t, channel, blocked = {}) {
    const [gate, page] = await Promise.all([openGate(node, blocked), browser.newPage()]);
    t.after(() => page.close().then(gate.close));
    await page.clock.install();
    await page.goto(site.origin);
    await page.evaluate(async ([url, token, channel]) => {
      const { connect, readStream } = await import('/app.js');
      const [relay, views] = [connect(url, { token }), []];
      Object.assign(globalThis, { relay, views, stopReading: readStream(relay, channel, (view) => views.push(view)) });
    }, [gate.origin, sign('ada'), channel]);
    const views = () => page.evaluate(() => globalThis.views);
    return {
      page,
      gate,
      views,
      statuses: async () => (await views()).map(({ status }) => status),
      shows: (view) => soon(async () => (await views()).at(-1), { ...EMPTY, ...view }),
    };
  }
  const hasClients = (channel, count) => soon(() => manage(node, 'GET', `/channels/${channel}`).then(({ clients }) => clients, () => 0), count);

  for (const [transport, blocked] of [['websocket', {}], ['sse', { socket: 'refuse' }]]) {
    test(`${transport}: waiting, streaming and done, also for a reader that comes later`, async (t) => {
      const channel = `stream:${transport}`;
      const reader = await read(t, channel, blocked);
      await reader.shows({ attempt: 0, status: 'waiting' });
      await write(channel, { attempt: 1 }, { attempt: 1, text: 'a', progress: { percent: 40 } }, { attempt: 1 });
      await reader.shows({ text: 'a', progress: { percent: 40 }, status: 'streaming' });
      reader.gate.cut();
      await write(channel, { attempt: 1, progress: { percent: 90 } }, { attempt: 1, text: 'b', end: 'done', result: { url: '/x' } });
      const final = { text: 'ab', progress: { percent: 90 }, result: { url: '/x' }, status: 'done' };
      await reader.shows(final);
      assert.deepEqual(await reader.statuses(), ['waiting', 'streaming', 'streaming', 'streaming', 'done']);
      await (await read(t, channel, blocked)).shows(final);
    });

    test(`${transport}: incomplete if the stream has expired while the reader was disconnected`, async (t) => {
      const channel = `stream:expired-${transport}`;
      await write(channel, { attempt: 1, writer: 'w', index: 0, text: 'a' });
      const reader = await read(t, channel, blocked);
      await reader.shows({ text: 'a', status: 'streaming' });
      reader.gate.isDown = true;
      reader.gate.cut();
      await manage(node, 'PATCH', `/channels/${channel}`, JSON.stringify({ timeout: '250ms' }));
      await soon(async () => (await call(node, 'GET', `/channels/${channel}`)).status, 404);
      reader.gate.isDown = false;
      await hasClients(channel, 1);
      await reader.page.clock.fastForward(31000);
      await reader.shows({ text: 'a', status: 'incomplete' });
    });
  }

  test('a higher attempt replaces the output, and an end selects its own attempt', async (t) => {
    const reader = await read(t, 'stream:attempts');
    await write('stream:attempts', { attempt: 1, text: 'first', progress: 1 }, { attempt: 2, text: 'second' }, { attempt: 1, text: ' try' }, { attempt: 2, text: '!' });
    await reader.shows({ text: 'second!', attempt: 2, status: 'streaming' });
    await write('stream:attempts', { attempt: 1, end: 'done', result: 1 });
    await reader.shows({ text: 'first try', attempt: 3, progress: 1, result: 1, status: 'done' });
  });

  test('failed: by its writer, or by a refusal', async (t) => {
    await write('stream:failed', { attempt: 1, text: 'a' }, { attempt: 1, end: 'failed', error: 'Out of credit.' });
    await (await read(t, 'stream:failed')).shows({ text: 'a', error: 'Out of credit.', status: 'failed' });
    const refused = await read(t, 'unknown:1');
    await soon(refused.statuses, ['waiting', 'failed']);
    assert.match((await refused.views())[1].error, /\w \w/);
  });

  test('stopped: closed or deleted without an end', async (t) => {
    for (const [channel, method, path] of [['stream:closed', 'POST', '/close'], ['stream:deleted', 'DELETE', '']]) {
      const reader = await read(t, channel);
      await write(channel, { attempt: 1, text: 'a' });
      await reader.shows({ text: 'a', status: 'streaming' });
      await manage(node, method, `/channels/${channel}${path}`);
      await reader.shows({ text: 'a', status: 'stopped' });
    }
  });

  test('stalled: after 30 s without a message while connected, and it can continue', async (t) => {
    await write('stream:stalled', { attempt: 1, text: 'a' });
    const reader = await read(t, 'stream:stalled');
    await reader.shows({ text: 'a', status: 'streaming' });
    await reader.page.clock.fastForward(31000);
    await reader.shows({ text: 'a', status: 'stalled' });
    await write('stream:stalled', { attempt: 1 });
    await reader.shows({ text: 'a', status: 'streaming' });

    reader.gate.isDown = true;
    reader.gate.cut();
    await soon(() => reader.page.evaluate(() => globalThis.relay.readyState), 0);
    await reader.page.clock.fastForward(60000);
    assert.equal((await reader.statuses()).at(-1), 'streaming');
  });

  test('stalled: also before the first message', async (t) => {
    const reader = await read(t, 'stream:queued');
    await soon(async () => {
      await reader.page.clock.fastForward(5000);
      return reader.statuses();
    }, ['waiting', 'stalled']);
  });

  test('incomplete: evicted, missed or unreadable messages, and never done', async (t) => {
    const chunks = [...'abcd'].map((text) => ({ attempt: 1, text }));
    const end = { attempt: 1, end: 'done', result: 1 };
    await write('short:evicted', ...chunks, end);
    const evicted = await read(t, 'short:evicted');
    await evicted.shows({ text: 'd', result: 1, status: 'incomplete' });

    await write('short:missed', chunks[0]);
    const missed = await read(t, 'short:missed');
    await missed.shows({ text: 'a', status: 'streaming' });
    missed.gate.mute();
    await write('short:missed', ...chunks.slice(1), end);
    missed.gate.cut();
    await missed.shows({ text: 'ad', result: 1, status: 'incomplete' });

    for (const [index, body] of ['plain text', 'null', '[]', '{"text":1}', '{"attempt":"x"}'].entries()) {
      await manage(node, 'POST', `/channels/stream:unreadable${index}/messages`, body);
      await write(`stream:unreadable${index}`, end);
      await (await read(t, `stream:unreadable${index}`)).shows({ result: 1, error: UNREADABLE, status: 'incomplete' });
    }
  });

  test('the returned function unsubscribes, and no view follows', async (t) => {
    const reader = await read(t, 'stream:left');
    await hasClients('stream:left', 1);
    await reader.page.evaluate(() => globalThis.stopReading());
    await hasClients('stream:left', 0);
    assert.deepEqual(await reader.statuses(), ['waiting']);
  });
});
