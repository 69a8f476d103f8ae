// Runs examples/scale-out, and kills the relay of a page until it has lost each of the three.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { eventually, noSidewaysScroll, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startExample } from './example.mjs';
import { PATIENCE_MS } from './users.mjs';

// Five ports of its own for each process that runs this, below those that systems give to connections.
const PORT = 31000 + process.pid % 300 * 5;
// Three kills are enough, unless a failed attempt to reconnect makes the page skip a relay.
const KILLS_MAX = 20;
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

test('a page behind a round-robin proxy gets every message once and in order while its relays are killed', { skip: withoutChromium }, async (t) => {
  const printed = startExample(t, 'Three relays behind a load balancer', { SCALE_OUT_PORT: String(PORT) });
  const browser = await startBrowser();
  t.after(() => browser.close());
  const [, origin] = await printed(/Open (\S+)\/ /);
  const { page, leave } = await visit(browser, origin, '/', { width: 390, allowed: /WebSocket connection|Failed to load resource/ });
  // The page removes old numbers, so this records them all.
  await page.evaluate(() => {
    const list = document.getElementById('numbers');
    const read = (tiles) => [...tiles].map((tile) => ({ number: Number(tile.textContent), relay: tile.dataset.relay }));
    window.seen = read(list.children);
    new window.MutationObserver((changes) => window.seen.push(...changes.flatMap(({ addedNodes }) => read(addedNodes)))).observe(list, { childList: true });
  });
  const shown = async (id) => Number(await page.textContent(`#${id}`));
  async function receiveMore() {
    const before = await shown('received');
    await soon(async () => await shown('received') > before + 5, true);
  }

  const kills = new Map();
  // The process id from the line that a relay's latest start prints.
  const running = async (relay) => Number((await printed(RegExp(`(?:Relay ${relay} is running.* (\\d+)\\n[^]*?){${(kills.get(relay) ?? 0) + 1}}`)))[1]);
  await receiveMore();
  for (let round = 0; kills.size < 3; round += 1) {
    assert.ok(round < KILLS_MAX, `the page has only used the relays ${[...kills.keys()]}`);
    const [, relay] = /^Live from relay (\d)$/.exec(await page.textContent('#status'));
    const reconnects = await shown('reconnects');
    process.kill(await running(relay), 'SIGKILL');
    kills.set(relay, (kills.get(relay) ?? 0) + 1);
    // This proves that the page was connected to the killed process.
    await soon(async () => await shown('reconnects') > reconnects, true);
    await running(relay);
    await receiveMore();
  }

  const seen = await page.evaluate(() => window.seen);
  assert.deepEqual(seen.map(({ number }) => number), seen.map((_, index) => seen[0].number + index));
  assert.deepEqual(new Set(seen.map(({ relay }) => relay)), new Set(['1', '2', '3']));
  assert.deepEqual([await shown('gaps'), await shown('misplaced')], [0, 0]);
  assert.ok(await noSidewaysScroll(page));
  await leave();
});
