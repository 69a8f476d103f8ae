// The JavaScript client of the last release, as a site that bundled it still serves it, against the current server.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';

const RELEASE = readFileSync(new URL('../released/RELEASES', import.meta.url), 'utf8').trim().split('\n').at(-1);
const TRANSPORTS = ['socket', 'events', 'polls'];
// Covers the client's reconnect backoff on a busy machine.
const RECONNECT_MS_MAX = 60000;

describe(`the JavaScript client of ${RELEASE}`, { skip: withoutChromium }, () => {
  const client = readFileSync(new URL(`../released/${RELEASE}/wrs.js`, import.meta.url));
  let node;
  let browser;
  let site;
  before(async () => {
    node = await startNode();
    browser = await startBrowser();
    site = createServer(({ url }, response) => {
      const [type, body] = url === '/wrs.js' ? ['text/javascript', client] : ['text/html', '<title>a page</title>'];
      response.writeHead(200, { 'Content-Type': `${type}; charset=utf-8` }).end(body);
    }).listen(0, '127.0.0.1');
    await once(site, 'listening');
  });
  after(async () => {
    await browser?.close();
    site?.close();
    await node?.stop();
  });

  async function request({ id, token }, method, path, body) {
    const response = await fetch(`${node.origin}/channels/${id}/${path}`, { method, body, headers: { Authorization: `Bearer ${token}` } });
    assert.ok(response.ok, `${method} ${path}: ${response.status}`);
    return response.json();
  }

  // Opens a page whose client can only use `transport`. `log` returns its messages, gaps and close code in order.
  async function connect(t, transport, { id, token }) {
    const gate = await openGate(node, Object.fromEntries(TRANSPORTS.filter((other) => other !== transport).map((other) => [other, 'refuse'])));
    const page = await browser.newPage();
    t.after(() => page.close().then(gate.close));
    await page.goto(`http://127.0.0.1:${site.address().port}/`);
    await page.evaluate(async (url) => {
      const { join } = await import('/wrs.js');
      const [channel, log] = [join(url), []];
      Object.assign(globalThis, { channel, log });
      channel.onmessage = ({ data }) => log.push(typeof data === 'string' ? data : [...new Uint8Array(data)]);
      channel.addEventListener('gap', ({ lost }) => log.push({ lost }));
      channel.addEventListener('close', ({ code }) => log.push({ code }));
      await new Promise((resolve) => channel.addEventListener('open', resolve));
    }, `${gate.origin}/channels/${id}?token=${token}`);
    return { gate, page, log: () => page.evaluate(() => globalThis.log) };
  }

  for (const transport of TRANSPORTS) {
    // Long polling needs a history.
    for (const history of transport === 'polls' ? [true] : [true, false]) {
      test(`${transport}: publishes and receives text and binary messages ${history ? 'with' : 'without'} a history`, { timeout: 60000 }, async (t) => {
        const { page, log } = await connect(t, transport, await node.create('pub-sub', history ? { history } : {}));
        const messages = ['a', '', 'two\nlines\r', '!open {}', 'é\u2028', 'z'.repeat(100000), [10, 0, 255]];
        await page.evaluate((all) => all.forEach((one) => globalThis.channel.send(Array.isArray(one) ? new Uint8Array(one) : one)), messages);
        await eventually(log, messages);
        await page.evaluate(() => globalThis.channel.close());
        await eventually(log, [...messages, { code: 1000 }]);
      });
    }

    test(`${transport}: resumes after a reconnect, reports a gap, and stops when its token is revoked`, { timeout: 120000 }, async (t) => {
      const channel = await node.create('pub-sub', { history: { size: 2 } });
      const scoped = await request(channel, 'POST', 'tokens', '{"may":["receive"]}');
      const { gate, log } = await connect(t, transport, { ...channel, token: scoped.token });
      const publishWhileOffline = async (...messages) => {
        gate.isDown = true;
        gate.cut();
        for (const message of messages) await request(channel, 'POST', 'messages', message);
        gate.isDown = false;
      };
      await request(channel, 'POST', 'messages', '1');
      await eventually(log, ['1']);
      await publishWhileOffline('2', '3');
      await eventually(log, ['1', '2', '3'], RECONNECT_MS_MAX);
      await publishWhileOffline('4', '5', '6');
      await eventually(log, ['1', '2', '3', { lost: 1 }, '5', '6'], RECONNECT_MS_MAX);
      await request(channel, 'DELETE', `tokens/${scoped.data.id}`);
      await eventually(async () => (await log()).at(-1), { code: 4401 }, RECONNECT_MS_MAX);
    });
  }
});
