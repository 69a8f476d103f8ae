// Presence state in the JavaScript client, over a WebSocket and over an event stream, and examples/cursors.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, noSidewaysScroll, startBrowser, withoutChromium } from './browser.mjs';
import { startExample } from './example.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';
import { freePorts } from './ports.mjs';
import { PATIENCE_MS, SETTINGS, openClient, openHost, sign } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const namespace = (channels, presenceState) => ({ pattern: 'pub-sub', presence: true, presenceState, allow: [{ channels, may: ['receive', 'send'] }] });
const NAMESPACES = { board: namespace('board:*', true), room: namespace('room:*', false) };

describe('presence state', { skip: withoutChromium, concurrency: true }, () => {
  let node;
  let browser;
  let host;
  before(async () => {
    [node, browser] = await Promise.all([startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES) }), startBrowser()]);
    host = await openHost(browser);
  });
  after(() => Promise.all([host?.close().finally(() => browser.close()), node?.stop()]));

  for (const [transport, blocked] of [['websocket', {}], ['sse', { socket: 'refuse' }]]) {
    async function join(t, token, channel, options) {
      const gate = await openGate(node, { ...blocked });
      const tab = await openClient(t, host, gate.origin, token);
      t.after(gate.close);
      await tab.page.evaluate(([channel, options]) => {
        globalThis.subscribe(channel, options);
        const [subscription, fromEvents] = [globalThis.subscriptions[channel], new Map()];
        subscription.onstate = ({ user, member, state }) => (state === null ? fromEvents.delete(member) : fromEvents.set(member, { user, state }));
        Object.assign(globalThis, { subscription, fromEvents });
      }, [channel, options]);
      await soon(tab.state, [1, transport]);
      const read = () => tab.page.evaluate(() => [globalThis.subscription.states, globalThis.fromEvents].map((states) => (
        [...states].map(([member, { user, state }]) => [member === globalThis.subscription.member ? 'me' : user, state]).sort())));
      return {
        ...tab,
        gate,
        set: (...states) => tab.page.evaluate((states) => states.forEach((state) => globalThis.subscription.setState(state)), states),
        // Both `states` and the sum of the events must have these entries.
        sees: (wanted) => soon(read, [wanted, wanted].map((states) => Object.entries(states).sort())),
        errors: async () => (await tab.log(channel, 'error')).map(({ code }) => code),
      };
    }

    test(`${transport}: late joiners get the states, the last value wins, and a reconnect restores it`, async (t) => {
      const board = `board:${transport}`;
      const ada = await join(t, sign('ada'), board, { state: { x: 0 } });
      await ada.sees({ me: { x: 0 } });
      const [bob, eve] = await Promise.all([join(t, sign('bob'), board), join(t, sign('eve'), board, { state: false })]);
      await bob.sees({ ada: { x: 0 }, eve: false });

      const requests = ada.gate.seen.length;
      await ada.set(...Array.from({ length: 1000 }, (_, index) => ({ x: index + 1 })));
      await bob.sees({ ada: { x: 1000 }, eve: false });
      // The first value and the last, each with at most one preflight.
      assert.ok(ada.gate.seen.length - requests <= 4);

      ada.gate.isDown = true;
      ada.gate.cut();
      await bob.sees({ eve: false });
      await eve.page.evaluate(() => globalThis.subscription.close());
      await bob.set('here');
      await bob.sees({ me: 'here' });
      ada.gate.isDown = false;
      await ada.sees({ me: { x: 1000 }, bob: 'here' });

      await ada.set(null);
      await bob.sees({ me: 'here' });
      assert.deepEqual(await bob.errors(), []);
    });

    test(`${transport}: a refused state is reported, and is set once a new token allows it`, async (t) => {
      const board = `board:${transport}:rights`;
      let send = [];
      const tab = await join(t, () => sign('ada', { wrs: { receive: [board], send } }), board, { state: 1 });
      await soon(tab.errors, [403]);
      send = [board];
      await tab.page.evaluate(() => globalThis.relay.refresh());
      await tab.sees({ me: 1 });

      await assert.rejects(tab.set('é'.repeat(512)), /RangeError/);
      await tab.set('é'.repeat(511));
      await tab.sees({ me: 'é'.repeat(511) });
      await soon((await join(t, sign('ada'), 'room:1', { state: 1 })).errors, [409]);
    });
  }

  test('the example shows the cursors of others until they leave', async (t) => {
    const [, address] = await startExample(t, 'Shared cursors', { CURSORS_PORT: String(await freePorts(2)), WRS_SHARDS: '2' })(/Open the board at (\S+)/);
    const uncaught = [];
    async function visit(width, hasWebSocket) {
      const page = await browser.newPage({ viewport: { width, height: 700 } });
      page.on('pageerror', (error) => uncaught.push(error.stack));
      if (!hasWebSocket) await page.addInitScript(() => { delete globalThis.WebSocket; });
      await page.goto(address);
      const [, name] = /You are (\w+)/.exec(await page.getByText(/You are [A-Z]/).textContent({ timeout: PATIENCE_MS }));
      const cursors = () => page.locator('.cursor').evaluateAll((all) => all.map((cursor) => (
        [cursor.querySelector('b').textContent, cursor.querySelector('span').textContent, cursor.style.left])));
      return { page, name, cursors };
    }

    const first = await visit(1280, true);
    await first.page.mouse.move(320, 300);
    await first.page.getByLabel('Say something').fill('<b>hello</b>');
    const second = await visit(400, false);
    await soon(second.cursors, [[first.name, '<b>hello</b>', '25%']]);
    await second.page.mouse.move(300, 300);
    await soon(first.cursors, [[second.name, '', '75%']]);
    assert.ok(await noSidewaysScroll(second.page));
    await first.page.close();
    await soon(second.cursors, []);
    assert.deepEqual(uncaught, []);
  });
});
