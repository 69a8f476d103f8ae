// 21 channels over one connection in Chromium, with WebSockets allowed and blocked, through a token refresh and a killed node.
// Runs on WRS_BIN, and at the same time on WRS_BIN_GLOMMIO if that is set.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { BINARY } from './node_of_wrs.mjs';
import { PATIENCE_MS, call, manage, openClient, openHost, sign, startCluster } from './users.mjs';

const ROOMS = Array.from({ length: 20 }, (_, index) => `room:${index}`);
// The rooms in which the users publish too.
const BUSY_ROOMS = ROOMS.slice(0, 4);
const USERS = [{ name: 'ada', transport: 'websocket', blocked: {} }, { name: 'bob', transport: 'sse', blocked: { socket: 'refuse' } }];
// The server asks for a new token after half of this time.
const TOKEN_SECONDS = 4;
// Keeps a refresh from being too late on a busy machine.
const LEEWAY = '60s';
// The pause between the messages of one publisher on one channel.
const PUBLISH_MS = 500;

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const numbered = (prefix, count) => Array.from({ length: count }, (_, index) => `${prefix} ${index}`);

// Publishes numbered messages to each channel until the returned function is called. That resolves to their count per channel.
function startBackend(t, node, channels) {
  let isRunning = true;
  const counts = Promise.all(channels.map(async (channel) => {
    let [count, isConfirmed] = [0, true];
    while (!t.signal.aborted && (isRunning || !isConfirmed)) {
      const request = call(node, 'POST', `/channels/${channel}/messages`, `backend ${count}`, { 'Idempotency-Key': `key-${count}` });
      isConfirmed = await request.then((response) => response.text().then(() => response.ok)).catch(() => false);
      if (isConfirmed) count += 1;
      await pause(PUBLISH_MS);
    }
    return [channel, count];
  }));
  return async () => {
    isRunning = false;
    return Object.fromEntries(await counts);
  };
}

// The same from a page, where the client does the retrying. Two messages are published at once, so that one is queued behind the other.
async function startTyping({ page, name }) {
  await page.evaluate(([rooms, name, interval]) => {
    let isRunning = true;
    const counts = Promise.all(rooms.map(async (room) => {
      let count = 0;
      while (isRunning) {
        await Promise.all([count++, count++].map((number) => globalThis.relay.publish(room, `${name} ${number}`)));
        await new Promise((resolve) => setTimeout(resolve, interval));
      }
      return [room, count];
    }));
    globalThis.stopTyping = async () => {
      isRunning = false;
      return Object.fromEntries(await counts);
    };
  }, [BUSY_ROOMS, name, PUBLISH_MS]);
  return () => page.evaluate(() => globalThis.stopTyping());
}

// Waits until each channel has delivered two more messages of the backend.
async function progress({ page }) {
  const counts = () => page.evaluate(() => Object.keys(globalThis.subscriptions).map((channel) => (
    [channel, globalThis.logs[channel].filter(({ data }) => data?.startsWith('backend')).length])));
  const start = Object.fromEntries(await counts());
  await soon(async () => (await counts()).filter(([channel, count]) => count < start[channel] + 2), []);
}

describe('21 channels over one connection', { skip: withoutChromium, concurrency: true }, () => {
  let browser;
  let host;
  before(async () => {
    browser = await startBrowser();
    host = await openHost(browser);
  });
  after(() => host?.close().finally(() => browser.close()));

  for (const [server, binary] of [['wrs', BINARY], ['wrs-glommio', process.env.WRS_BIN_GLOMMIO]]) {
    const skip = !binary && !process.env.WRS_REQUIRE_GLOMMIO && 'set WRS_BIN_GLOMMIO';
    test(`${server}: a token refresh and a killed node lose and duplicate nothing`, { skip, timeout: 5 * PATIENCE_MS }, async (t) => {
      assert.ok(binary, 'WRS_BIN_GLOMMIO is not set');
      const nodes = await startCluster(t, { WRS_JWT_LEEWAY: LEEWAY }, binary);
      const [victim, survivor] = nodes;
      const users = await Promise.all(USERS.map(async ({ name, transport, blocked }) => {
        const gates = await Promise.all(nodes.map((node) => openGate(node, blocked)));
        t.after(() => Promise.all(gates.map((gate) => gate.close())));
        const channels = [...ROOMS, `user:${name}`];
        const tab = await openClient(t, host, gates.map(({ origin }) => origin), () => sign(name, { seconds: TOKEN_SECONDS }));
        await tab.subscribe(channels);
        await soon(tab.state, [21, transport]);
        // The user's only connection, once it has all channels.
        const connection = async () => {
          let rows;
          await soon(async () => {
            ({ data: rows } = await (await call(survivor, 'GET', `/connections?user=${name}`)).json());
            return rows?.map((row) => [row.transport, row.channels.toSorted()]);
          }, [[transport, channels.toSorted()]]);
          return rows[0];
        };
        return { ...tab, name, gates, channels, connection };
      }));
      const stopBackend = startBackend(t, survivor, [...ROOMS, 'user:ada', 'user:bob']);
      const stopTyping = await Promise.all(users.map(startTyping));

      const first = await Promise.all(users.map(async (user) => {
        let previous = await user.connection();
        await soon(async () => {
          const [last, now] = [previous, await user.connection()];
          previous = now;
          return now.client === last.client && now.expires > last.expires;
        }, true);
        await progress(user);
        return user.connection();
      }));

      await victim.kill();
      // The death of a host ends the connections to it, also those that a proxy holds.
      for (const { gates: [gate] } of users) gate.cut();
      await Promise.all(users.map(async (user, index) => {
        await progress(user);
        assert.notEqual((await user.connection()).node, first[index].node);
      }));

      const [published, ...typed] = await Promise.all([stopBackend(), ...stopTyping.map((stop) => stop())]);
      let delivered = 0;
      for (const user of users) {
        for (const channel of user.channels) {
          const stored = await manage(survivor, 'GET', `/channels/${channel}/messages?since=all&limit=1000`);
          const from = (sender) => stored.filter((message) => message.user === sender).map(({ data }) => data);
          assert.deepEqual(from(undefined), numbered('backend', published[channel]), channel);
          users.forEach(({ name }, index) => assert.deepEqual(from(name), numbered(name, typed[index][channel] ?? 0), channel));
          const received = async () => (await user.log(channel, 'message', 'gap', 'close')).map(({ type, user, data }) => [type, user, data]);
          await soon(received, stored.map(({ user, data }) => ['message', user, data]));
          delivered += stored.length;
        }
        for (const room of ROOMS) await soon(() => user.users(room), { ada: null, bob: null });
      }
      t.diagnostic(`${delivered} messages were delivered once and in order`);
    });
  }
});
