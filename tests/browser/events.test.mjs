// A browser's own EventSource: every payload comes back equal, and a lost connection is taken up where it was.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';

const TEXTS = [
  'plain', '', ' spaces ', '\n', '\r', 'a\r\nb\rc\n\n', '\n\nid: x\nevent: wrs.close\ndata: forged\n\n', '\nid: x', 'nul \0 nul', 'mark\ufeff',
  '\u{1f980} \u2028 \u2029 \u0085', 'x'.repeat(1 << 20),
];
// A browser waits for 2 to 10 seconds before it connects again.
const RETURN_MS_MAX = 40000;

// Stands before a node, and can hang up on everybody.
async function startCutter(node) {
  const sockets = new Set();
  const server = createServer((incoming) => {
    const outgoing = connect(new URL(node.origin).port, '127.0.0.1');
    for (const [from, to] of [[incoming, outgoing], [outgoing, incoming]]) {
      sockets.add(from);
      from.pipe(to);
      from.on('error', () => {}).on('close', () => { sockets.delete(from); to.destroy(); });
    }
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const cut = () => sockets.forEach((socket) => socket.destroy());
  return { origin: `http://127.0.0.1:${server.address().port}`, cut, stop: () => { cut(); server.close(); } };
}

describe('EventSource', { skip: withoutChromium }, () => {
  let node;
  let browser;
  let cutter;
  before(async () => {
    [node, browser] = await Promise.all([startNode(), startBrowser()]);
    cutter = await startCutter(node);
  });
  after(async () => { await browser?.close(); cutter?.stop(); await node?.stop(); });

  const post = async ({ id, token }, body) => {
    const answer = await fetch(`${node.origin}/channels/${id}/messages?token=${token}`, { method: 'POST', body });
    assert.equal(answer.status, 200);
  };
  // Keeps in the page what comes, in order.
  const listen = (page, { id, token }, more) => page.evaluate((url) => {
    globalThis.got = [];
    globalThis.notes = [];
    const source = new EventSource(url);
    source.addEventListener('message', (event) => globalThis.got.push(event.data));
    source.addEventListener('wrs.json', (event) => globalThis.got.push(JSON.parse(event.data).data));
    source.addEventListener('wrs.open', (event) => globalThis.notes.push(event.data));
    source.addEventListener('wrs.gap', (event) => globalThis.notes.push(event.data));
  }, `/channels/${id}/events?token=${token}${more}`);

  test('each text comes back as it was sent', async () => {
    const channel = await node.create('pub-sub', { history: { bytes: '8MiB' } });
    for (const text of TEXTS) await post(channel, text);
    const { page, leave } = await visit(browser, cutter.origin, '/client');
    await listen(page, channel, '&since=all&format=plain');
    await eventually(() => page.evaluate(() => globalThis.got), TEXTS);
    await leave();
  });

  test('a page of another origin may read where it is', async () => {
    const channel = await node.create('pub-sub', { history: true });
    const context = await browser.newContext();
    const page = await context.newPage();
    await page.goto(`${cutter.origin}/healthz`);
    const url = `${node.origin}/channels/${channel.id}/messages?token=${channel.token}`;
    const read = await page.evaluate(async (foreign) => {
      const answer = await fetch(foreign);
      return [answer.headers.get('wrs-resume'), answer.headers.get('wrs-cursor')];
    }, url);
    assert.deepEqual(read, ['new', channel.cursor]);
    await context.close();
  });

  test('after a lost connection it goes on exactly where it was', async () => {
    const channel = await node.create('pub-sub', { history: true });
    // The browser writes each lost connection to its console.
    const { page, leave } = await visit(browser, cutter.origin, '/client', { allowed: /ERR_/ });
    await listen(page, channel, '&since=now');
    await eventually(() => page.evaluate(() => globalThis.notes.length), 1);
    await post(channel, 'before');
    await eventually(() => page.evaluate(() => globalThis.got), ['before']);
    cutter.cut();
    await post(channel, 'missed');
    await post(channel, 'missed, too');
    await eventually(() => page.evaluate(() => globalThis.got), ['before', 'missed', 'missed, too'], RETURN_MS_MAX);
    await post(channel, 'after');
    await eventually(() => page.evaluate(() => globalThis.got.at(-1)), 'after');
    assert.deepEqual((await page.evaluate(() => globalThis.notes)).at(-1), '{"resume":"exact","lost":0}');
    await leave();
  });
});
