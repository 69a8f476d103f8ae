// The JavaScript client and the browser's `EventSource` at the end of a closed stream.

import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS } from './users.mjs';

const BLOCKED = { socket: {}, events: { socket: 'refuse' }, polls: { socket: 'refuse', events: 'refuse' } };

describe('a closed stream', { skip: withoutChromium }, () => {
  let node;
  let browser;
  let site;
  before(async () => {
    site = createServer((_, response) => response.writeHead(200, { 'Content-Type': 'text/html' }).end('<title>a page</title>'));
    [node, browser] = await Promise.all([startNode(), startBrowser(), once(site.listen(0, '127.0.0.1'), 'listening')]);
  });
  after(async () => {
    site?.close();
    await Promise.all([browser?.close(), node?.stop()]);
  });

  // A new channel, and a page behind a proxy that blocks some transports. `log` has what the page's listeners were told.
  async function start(t, blocked) {
    const [channel, gate, context] = await Promise.all([
      node.create('pub-sub', { history: true, closable: true }), openGate(node, { ...blocked }), browser.newContext()]);
    t.after(() => context.close().finally(gate.close));
    const page = await context.newPage();
    await page.goto(`http://127.0.0.1:${site.address().port}/`);
    await page.evaluate(async (origin) => {
      Object.assign(globalThis, await import(`${origin}/wrs.js`), { log: [] });
      globalThis.watch = (target, ...types) => types.forEach((type) => (
        target.addEventListener(type, ({ data, code }) => globalThis.log.push(data ?? code ?? type))));
    }, node.origin);
    return {
      page,
      channel,
      origin: gate.origin,
      logs: (wanted) => eventually(() => page.evaluate(() => globalThis.log), wanted, PATIENCE_MS),
      async post(resource, body) {
        const response = await fetch(`${node.origin}/channels/${channel.id}/${resource}?token=${channel.token}`, { method: 'POST', body });
        return (await response.json()).data.cursor;
      },
    };
  }

  for (const [transport, blocked] of Object.entries(BLOCKED)) {
    test(`join() over ${transport} closes with 4410 after the last message`, async (t) => {
      const { page, channel, origin, logs, post } = await start(t, blocked);
      const join = (since) => page.evaluate(([url, from]) => {
        const joined = globalThis.join(url, { since: from });
        globalThis.watch(joined, 'message', 'error', 'close');
        joined.onclose = ({ wasClean }) => globalThis.log.push(wasClean);
      }, [`${origin}/channels/${channel.id}?token=${channel.token}`, since]);
      await post('messages', 'one');
      await join('all');
      await logs(['one']);
      const end = await post('close', 'two');
      await logs(['one', 'two', true, 4410]);
      await join(end);
      await logs(['one', 'two', true, 4410, true, 4410]);
    });
  }

  for (const transport of ['socket', 'events']) {
    test(`connect() over ${transport} closes the subscription and stays usable`, async (t) => {
      const { page, channel, origin, logs, post } = await start(t, BLOCKED[transport]);
      await page.evaluate((url) => globalThis.watch(globalThis.relay = globalThis.connect(url), 'error', 'close'), origin);
      const subscribe = (since) => page.evaluate(([{ id, token }, from]) => (
        globalThis.watch(globalThis.relay.subscribe(id, { token, since: from }), 'message', 'error', 'close')), [channel, since]);
      await post('messages', 'one');
      await subscribe('all');
      await logs(['one']);
      const end = await post('close', 'two');
      await logs(['one', 'two', 4410]);
      await subscribe(end);
      await logs(['one', 'two', 4410, 4410]);
      await subscribe(-1);
      await logs(['one', 'two', 4410, 4410, 'two', 4410]);
    });
  }

  test('an EventSource stops reconnecting', async (t) => {
    const { page, channel, origin, logs, post } = await start(t, {});
    await post('close', 'last');
    await page.evaluate((url) => globalThis.watch(globalThis.source = new EventSource(url), 'message', 'wrs.close'),
      `${origin}/channels/${channel.id}/events?token=${channel.token}&since=all&retry=100ms`);
    await eventually(() => page.evaluate(() => globalThis.source.readyState), 2, PATIENCE_MS);
    await logs(['last', '{"code":4410}']);
  });
});
