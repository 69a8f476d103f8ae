// Wildcards in the JavaScript client, over a WebSocket and over an event stream, and in the console.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, noSidewaysScroll, startBrowser, visit, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, manage, openClient, openHost, sign } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const namespace = (channels, more) => ({ pattern: 'pub-sub', wildcards: true, allow: [{ channels, may: ['receive'] }], ...more });
const NAMESPACES = {
  device: namespace('device:{sub}:*', { history: { size: 1 } }),
  few: namespace('few:*', { history: { size: 1 }, maxSnapshot: 2 }),
  live: namespace('live:*'),
  room: namespace('room:*', { wildcards: false }),
};

describe('wildcards', { skip: withoutChromium, concurrency: true }, () => {
  let node;
  let browser;
  let host;
  before(async () => {
    [node, browser] = await Promise.all([startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES) }), startBrowser()]);
    host = await openHost(browser);
  });
  after(() => Promise.all([host?.close().finally(() => browser.close()), node?.stop()]));

  const post = (channel, body) => manage(node, 'POST', `/channels/${channel}/messages`, body);
  const remove = (channel) => manage(node, 'DELETE', `/channels/${channel}`);

  for (const [transport, blocked] of [['websocket', {}], ['sse', { socket: 'refuse' }]]) {
    // A page that is subscribed to `pattern`. `expect` waits for its next events, in any order.
    async function watch(t, user, pattern, options) {
      const gate = await openGate(node, { ...blocked });
      const tab = await openClient(t, host, gate.origin, sign(user));
      t.after(gate.close);
      await tab.page.evaluate(([pattern, options]) => {
        const [subscription, events] = [globalThis.relay.subscribe(pattern, options), []];
        for (const type of ['message', 'gap', 'synced', 'removed', 'close']) {
          subscription[`on${type}`] = ({ channel, data, truncated, code }) => (
            events.push([type, channel?.split(':').at(-1), data, truncated && 'truncated', code].filter(Boolean).join(' ')));
        }
        Object.assign(globalThis, { subscription, events });
      }, [pattern, options]);
      let seen = 0;
      return {
        ...tab,
        gate,
        isOpen: () => soon(() => tab.page.evaluate(() => [globalThis.subscription.readyState, globalThis.relay.transport]), [1, transport]),
        latest: () => tab.page.evaluate(() => [...globalThis.subscription.latest].map(([name, { data }]) => `${name.split(':').at(-1)} ${data}`).sort()),
        async expect(...wanted) {
          await soon(async () => (await tab.page.evaluate(() => globalThis.events)).slice(seen).sort(), wanted.toSorted());
          seen += wanted.length;
        },
        async offline(change) {
          gate.isDown = true;
          gate.cut();
          await change();
          gate.isDown = false;
        },
      };
    }

    test(`${transport}: latest mirrors the channels, and a reconnect reports only what has changed`, async (t) => {
      const name = (last) => `device:${transport}:${last}`;
      for (const [last, data] of [['a', '0'], ['a', '1'], ['b', '1'], ['c', '1']]) await post(name(last), data);
      const tab = await watch(t, transport, name('*'), { since: -1 });
      await tab.expect('message a 1', 'message b 1', 'message c 1', 'synced');
      await post(name('d'), '1');
      await remove(name('c'));
      await tab.expect('message d 1', 'removed c');
      await tab.offline(() => Promise.all([post(name('a'), '2'), remove(name('b')), post(name('e'), '1')]));
      await tab.expect('gap', 'message a 2', 'removed b', 'message e 1', 'synced');
      assert.deepEqual(await tab.latest(), ['a 2', 'd 1', 'e 1']);

      // A channel that also matches the pattern has its own subscription and cursor.
      await tab.subscribe(name('a'), { since: -1 });
      await soon(() => tab.messages(name('a')), ['2']);
      await tab.isOpen();
      await post(name('a'), '3');
      await soon(() => tab.messages(name('a')), ['2', '3']);
      await soon(tab.latest, ['a 3', 'd 1', 'e 1']);
    });

    test(`${transport}: a truncated snapshot removes nothing`, async (t) => {
      const name = (last) => `few:${transport}:${last}`;
      await post(name('z'), '1');
      const tab = await watch(t, 'ada', name('*'), { since: -1 });
      await tab.expect('message z 1', 'synced');
      await tab.offline(() => Promise.all([post(name('a'), '1'), post(name('b'), '1')]));
      await tab.expect('gap', 'message a 1', 'message b 1', 'synced truncated');
      assert.deepEqual(await tab.latest(), ['a 1', 'b 1', 'z 1']);
    });

    test(`${transport}: without a snapshot, equal messages all arrive and none is kept`, async (t) => {
      const tab = await watch(t, 'ada', `live:${transport}:*`);
      await tab.isOpen();
      for (const data of ['1', '1']) await post(`live:${transport}:a`, data);
      await tab.expect('message a 1', 'message a 1');
      await tab.offline(() => {});
      await tab.expect('gap');
      assert.deepEqual(await tab.latest(), []);
    });

    test(`${transport}: a refused wildcard closes`, async (t) => {
      const gate = await openGate(node, blocked);
      const tab = await openClient(t, host, gate.origin, sign('ada'));
      t.after(gate.close);
      const refusals = [['device:*', 'now', 4403], ['room:*', 'now', 4409], ['live:*', -1, 4409], ['few:*', 'all', 4400]];
      for (const [pattern, since, code] of refusals) {
        await tab.subscribe(pattern, { since });
        await soon(() => tab.log(pattern), [{ type: 'close', code }]);
      }
    });
  }

  test('the console watches a pattern', async () => {
    await post('device:console:1', '<b>stored</b>');
    const { page, leave } = await visit(browser, node.origin, '/#/channels', { width: 390, allowed: /status of 40[19]/ });
    const lines = () => page.locator('.messages li').evaluateAll((items) => items.map((item) => (
      item.className ? item.textContent : `${item.querySelector('a').textContent} ${item.querySelector('pre').textContent}`)));
    await page.getByLabel('API token').fill(SETTINGS.WRS_AUTH_TOKEN);
    await page.keyboard.press('Enter');
    await page.getByRole('link', { name: 'Watch a pattern' }).click();
    await page.getByRole('searchbox', { name: 'Pattern' }).fill('room:*');
    await page.locator('.notice', { hasText: 'wildcards' }).waitFor();
    await page.getByLabel('Start with').selectOption('-1');
    await page.getByRole('searchbox', { name: 'Pattern' }).fill('device:console:*');
    await soon(lines, ['device:console:1 <b>stored</b>']);
    await post('device:console:2', 'live');
    await soon(async () => (await lines())[0], 'device:console:2 live');
    await remove('device:console:1');
    await soon(lines, ['device:console:1 was deleted or has expired', 'device:console:2 live', 'device:console:1 <b>stored</b>']);
    assert.ok(await noSidewaysScroll(page));
    await leave();
  });
});
