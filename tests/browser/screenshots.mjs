// Takes the manual's pictures of the console, on a server with sample data: node screenshots.mjs FOLDER
// scripts/screenshots runs this, and compresses the files.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually, startBrowser, visit } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, call, manage, sign } from './users.mjs';

// Close to the smallest width at which the console shows tables, so that the manual's column shrinks the text least.
const WIDTH = 980;
const MARGIN = 12;
const NAMESPACES = {
  room: { pattern: 'pub-sub', history: true, presence: true, presenceState: true, allow: [{ channels: 'room:*', may: ['receive', 'send'] }] },
  user: { pattern: 'pub-sub', allow: [{ channels: 'user:{sub}', may: ['receive'] }] },
  jobs: { pattern: 'work-queue', queue: { keep: '1d' } },
};
const STACK = `Traceback (most recent call last):
  File "/app/worker.py", line 21, in send_invoice
    address = customer["email"]
KeyError: 'email'`;

// Each scene prepares its data, and returns the console's view, texts that show that it has loaded, and the picture's first and last element.
const SCENES = {
  async 'console.png'({ node, browser }) {
    const users = await browser.newPage();
    await users.goto(`${node.origin}/docs`);
    await users.evaluate(async (tokens) => {
      const { connect } = await import('./wrs.js');
      const [ada, bob] = tokens.map((token) => connect(location.origin, { token }).subscribe('room:lobby'));
      await ada.publish('The release is out.');
      await bob.publish('Deploying it to staging now.');
      bob.setState({ typing: true });
    }, [sign('ada'), sign('bob')]);
    // At this width, the navigation fits on one line.
    return { view: 'channel?id=room:lobby', texts: ['The release is out.', '{"typing":true}'], from: '.top', to: card('Presence'), width: 1100 };
  },

  async 'console-blocked.png'({ node, relay }) {
    for (const invoice of [1041, 1042, 1043]) await relay.publish('jobs:invoices', { invoice }, { group: 'customer-42' });
    await fail(node, 'jobs:invoices', { error: 'The mail server does not respond.', delay: '10m' });
    return { view: 'channel?id=jobs:invoices&state=blocked', texts: ['{"invoice":1043}', 'those with the most tasks'], from: card('Tasks') };
  },

  async 'console-dead.png'({ node, relay }) {
    await relay.publish('jobs:mail', { invoice: 7 });
    await fail(node, 'jobs:mail', { error: "KeyError: 'email'", stack: STACK, dead: true });
    return { view: 'channel?id=jobs:mail&state=dead', texts: ['Stack trace'], click: 'Stack trace', from: card('Tasks') };
  },

  async 'console-refusals.png'({ node }) {
    const read = (channel, token) => fetch(`${node.origin}/channels/${channel}/stream?token=${token}`).then(({ status }) => status);
    assert.equal(await read('room:lobby', sign('ada', { seconds: -3600 })), 401);
    assert.equal(await read('user:bob', sign('ada')), 403);
    return { view: 'refusals?user=ada', texts: ['may-not-receive'], from: '#view' };
  },
};

function card(title) {
  return `#view section[aria-label="${title}"]`;
}

async function fail(node, queue, nack) {
  const [{ lease }] = await manage(node, 'POST', `/channels/${queue}/leases?worker=web-1:4711`);
  await manage(node, 'POST', `/channels/${queue}/leases/${lease}/nack`, JSON.stringify(nack));
}

async function capture({ node, browser }, { view, texts, click, from, to = from, width = WIDTH }, path) {
  // The window is higher than any view, so nothing scrolls.
  const options = { width, height: 2400, colorScheme: 'light', locale: 'en-GB', timezoneId: 'UTC' };
  const { page, leave } = await visit(browser, node.origin, `/?auth=${SETTINGS.WRS_AUTH_TOKEN}#/${view}`, options);
  page.setDefaultTimeout(PATIENCE_MS);
  for (const text of texts) await page.getByText(text).waitFor();
  if (click) await page.getByText(click).click();
  const [first, last] = await Promise.all([from, to].map((selector) => page.locator(selector).boundingBox()));
  const y = Math.max(0, first.y - MARGIN);
  await page.screenshot({ path, clip: { x: 0, y, width, height: last.y + last.height + MARGIN - y } });
  await leave();
}

const [folder] = process.argv.slice(2);
assert.ok(folder, 'usage: node screenshots.mjs FOLDER');
const data = mkdtempSync(join(tmpdir(), 'wrs-screenshots-'));
const node = await startNode({ ...SETTINGS, WRS_DATA_DIR: data, WRS_NAMESPACES: JSON.stringify(NAMESPACES) });
let browser;
try {
  browser = await startBrowser();
  await eventually(async () => (await call(node, 'GET', '/readyz')).status, 200, PATIENCE_MS);
  const stage = { node, browser, relay: new Relay(node.origin, SETTINGS.WRS_AUTH_TOKEN) };
  for (const [name, prepare] of Object.entries(SCENES)) await capture(stage, await prepare(stage), join(folder, name));
} finally {
  await browser?.close();
  await node.stop();
  rmSync(data, { recursive: true });
}
