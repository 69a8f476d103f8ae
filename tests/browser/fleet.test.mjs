// Runs examples/fleet on a cluster and on relays, through a killed node and a time offline, with WebSockets allowed and blocked.
// For the full size: WRS_FLEET_DEVICES=1000 WRS_OFFLINE_SECONDS=60 node --test fleet.test.mjs

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually, noSidewaysScroll, startBrowser, withoutChromium } from './browser.mjs';
import { ON_RELAYS, assertOnlyStorageDiffers, startExample } from './example.mjs';
import { openGate } from './gate.mjs';
import { ROOT } from './installed.mjs';
import { startNode } from './node_of_wrs.mjs';
import { freePorts } from './ports.mjs';
import { PATIENCE_MS, startSite } from './users.mjs';

const DEVICES = Number(process.env.WRS_FLEET_DEVICES ?? 64);
const OFFLINE_MS = Number(process.env.WRS_OFFLINE_SECONDS ?? 2) * 1000;
// The backend, and two for each of three nodes.
const PORT_COUNT = 7;
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const settings = (port) => ({ FLEET_PORT: String(port), FLEET_DEVICES: String(DEVICES), WRS_SHARDS: '2' });

async function checkDashboard(t, printed) {
  const browser = await startBrowser();
  t.after(() => browser.close());
  const [, address] = await printed(/Open the dashboard at (\S+)/);
  const nodes = await (await fetch(`${address}nodes`)).json();
  const uncaught = [];
  const tabs = await Promise.all([['WebSocket', {}, 1280], ['SSE', { socket: 'refuse' }, 390]].map(async ([transport, blocked, width]) => {
    const gates = await Promise.all(nodes.map((origin) => openGate({ origin }, blocked)));
    t.after(() => Promise.all(gates.map((gate) => gate.close())));
    const page = await browser.newPage({ viewport: { width, height: 800 } });
    page.on('pageerror', (error) => uncaught.push(error.stack));
    await page.route('**/nodes', (route) => route.fulfill({ json: gates.map(({ origin }) => origin) }));
    await page.goto(address);
    const tiles = () => page.evaluate(() => [...document.querySelectorAll('li')].map(({ title }) => title).sort());
    return { page, gates, transport, tiles };
  }));
  const devices = async (command) => (await fetch(address + command, { method: 'POST' })).json();

  // Lets the devices run until one has been replaced, and stops them. Returns the tiles that a dashboard must show then.
  async function runDevices(meanwhile = async () => {}) {
    const before = Object.keys(await devices('resume'));
    await meanwhile();
    await soon(async () => Object.keys(await devices('resume')).some((name) => !before.includes(name)), true);
    const readings = Object.entries(await devices('pause'));
    assert.equal(readings.length, DEVICES);
    return readings.map(([name, { celsius, number }]) => `${name}: ${celsius.toFixed(1)} °C, reading ${number}`).sort();
  }
  const allShow = (wanted) => Promise.all(tabs.map(async ({ page, transport, tiles }) => {
    await soon(() => page.textContent('#status'), `Live over ${transport}`);
    await soon(tiles, wanted);
  }));

  await allShow(await runDevices());

  const [, victim] = await printed(/kill -9 (\d+)/);
  const afterKill = await runDevices(async () => {
    process.kill(Number(victim), 'SIGKILL');
    // The death of a host ends the connections to it, also those that a proxy holds.
    for (const { gates } of tabs) gates[0].cut();
  });
  await allShow(afterKill);

  const setOffline = (isOffline) => Promise.all(tabs.map(async ({ page, gates }) => {
    for (const gate of gates) gate.isDown = isOffline;
    if (isOffline) for (const gate of gates) gate.cut();
    await page.context().setOffline(isOffline);
  }));
  await setOffline(true);
  const afterOffline = await runDevices(() => pause(OFFLINE_MS));
  for (const { page, tiles } of tabs) assert.deepEqual([await page.textContent('#status'), await tiles()], ['Reconnecting…', afterKill]);
  // The devices have stopped, so only a snapshot can bring the pages up to date.
  await setOffline(false);
  await allShow(afterOffline);

  for (const { page } of tabs) assert.ok(await noSidewaysScroll(page));
  assert.deepEqual(uncaught, []);
}

test('the fleet dashboard equals the last readings after a killed node and after being offline', { skip: withoutChromium }, async (t) => {
  await checkDashboard(t, startExample(t, 'A fleet dashboard', settings(await freePorts(PORT_COUNT))));
});

test('it does the same on three relays behind a load balancer', { skip: withoutChromium }, async (t) => {
  assertOnlyStorageDiffers('fleet');
  await checkDashboard(t, startExample(t, ON_RELAYS, settings(await freePorts(PORT_COUNT)), 1));
});

/** Serves the page for one node without devices. */
async function startEmptyFleet(t) {
  const [folder, token] = [`${ROOT}examples/fleet`, crypto.randomUUID()];
  const [node, browser] = await Promise.all([startNode({ WRS_CONFIG: `${folder}/wrs.toml`, WRS_AUTH_TOKEN: token }), startBrowser()]);
  const site = await startSite({
    '/': () => ['text/html', readFileSync(`${folder}/index.html`)],
    '/app.js': () => ['text/javascript', readFileSync(`${folder}/app.js`)],
    '/nodes': () => ['application/json', JSON.stringify([node.origin])],
  });
  t.after(() => browser.close().then(site.close).then(node.stop));
  return { relay: new Relay(node.origin, token), page: await browser.newPage(), site };
}

test('a faulty device does not stop the dashboard', { skip: withoutChromium }, async (t) => {
  const { relay, page, site } = await startEmptyFleet(t);
  for (const [index, data] of ['booting', 'null', { celsius: 'hot' }, { celsius: 20, number: 1 }].entries()) await relay.publish(`device:oslo:${index}`, data);
  await page.goto(site.origin);
  await soon(() => page.textContent('#average'), '20.0 °C');
});

test('after a time offline, the slider publishes only its last reading', { skip: withoutChromium }, async (t) => {
  const { page, site } = await startEmptyFleet(t);
  const sent = [];
  page.on('websocket', (socket) => socket.on('framesent', ({ payload }) => sent.push(JSON.parse(payload))));
  await page.goto(site.origin);
  await soon(() => page.textContent('#status'), 'Live over WebSocket');
  await page.context().setOffline(true);
  await soon(() => page.textContent('#status'), 'Reconnecting…');
  for (const celsius of ['11', '12', '30']) await page.fill('#own', celsius);
  await page.context().setOffline(false);
  await soon(() => page.textContent('#average'), '30.0 °C');
  assert.deepEqual(sent.filter(({ op }) => op === 'publish').map(({ data }) => JSON.parse(data)), [{ celsius: 30, number: 3 }]);
});
