// The test client at /client: every pattern with every transport, and what the page says about refusals and tokens.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { eventually as within, isInSight, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, manage, sign } from './users.mjs';

const API_TOKEN = SETTINGS.WRS_AUTH_TOKEN;
const AS_OPERATOR = { Authorization: `Bearer ${API_TOKEN}` };
const TRANSPORTS = ['socket', 'events', 'polls'];
const NAMESPACES = {
  room: JSON.parse(SETTINGS.WRS_NAMESPACES).room,
  small: { pattern: 'pub-sub', history: true, maxMessageSize: 20 },
  few: { pattern: 'push-pull', maxMessageSize: 20 },
};

const eventually = (read, wanted) => within(read, wanted, PATIENCE_MS);
const card = (page, letter) => page.locator(`.card[aria-label="Client ${letter}"]`);
const words = (page, letter, way = 'in') => card(page, letter).locator(`.log .${way} .words`).allTextContents();
const connected = (page, count) => eventually(() => page.locator('.card[data-state=open]').count(), count);
const burst = (letter) => Array.from({ length: 10 }, (_, n) => `hello from ${letter} ${n + 1}`);
const bodies = async (page, letter) => (await words(page, letter)).map((text) => JSON.parse(text).body).sort();
const notice = (page, hasText) => page.locator('#notice', { hasText }).waitFor();

async function submitJoin(page, id, token) {
  await page.fill('#join-id', id);
  await page.fill('#join-token', token);
  await page.press('#join-token', 'Enter');
}

describe('test client on every transport', { skip: withoutChromium }, () => {
  const data = mkdtempSync(join(tmpdir(), 'wrs-client-'));
  let node;
  let browser;
  before(async () => {
    const settings = { ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES), WRS_DATA_DIR: data, WRS_MAX_MESSAGE_SIZE: '1KiB' };
    [node, browser] = await Promise.all([startNode(settings), startBrowser()]);
  });
  after(async () => {
    await browser?.close();
    await node?.stop();
    rmSync(data, { recursive: true });
  });

  async function open(t, path, options) {
    const { page, leave } = await visit(browser, node.origin, path, options);
    t.after(leave);
    page.setDefaultTimeout(PATIENCE_MS);
    return page;
  }

  // Creates a channel, and gives its clients these transports. `clients` is how many of them the server then counts.
  async function create(page, pattern, transports, clients = transports.length) {
    const previous = await page.textContent('#channel-id');
    await page.selectOption('#pattern', pattern);
    await page.press('#name', 'Enter');
    await eventually(async () => await page.textContent('#channel-id') !== previous, true);
    await connected(page, transports.length);
    for (const [n, transport] of transports.entries()) {
      if (await page.locator('.by').nth(n).inputValue() !== transport) await page.locator('.by').nth(n).selectOption(transport);
    }
    await connected(page, transports.length);
    const id = await page.textContent('#channel-id');
    await eventually(async () => (await manage(node, 'GET', `/channels/${id}`)).clients, clients);
  }

  const sendTen = (page, letter = 'A') => card(page, letter).locator('.ten').click();
  const assertNoErrors = async (page) => assert.deepEqual(await page.locator('.log .bad').allTextContents(), []);

  test('echo and work queues offer only their one transport', async (t) => {
    const page = await open(t, `/client?auth=${API_TOKEN}`);
    await create(page, 'echo', ['socket']);
    await sendTen(page);
    await eventually(() => words(page, 'A'), burst('A'));
    assert.equal(await page.locator('.by:visible').count(), 0);
    await page.selectOption('#pattern', 'work-queue');
    await page.press('#name', 'Enter');
    await connected(page, 3);
    await sendTen(page);
    await eventually(async () => [...await words(page, 'B'), ...await words(page, 'C')].sort(), burst('A').sort());
    assert.equal(await page.locator('.by:visible').count(), 0);
    await assertNoErrors(page);
  });

  test('pub-sub delivers a burst from each transport to each transport', async (t) => {
    const page = await open(t, `/client#id=room:burst&token=${sign('ada')}`, { allowed: /status of (404|426)/ });
    for (const n of [1, 2]) {
      await connected(page, n);
      await page.click('#add');
      await connected(page, n + 1);
      await page.locator('.by').nth(n).selectOption(TRANSPORTS[n]);
    }
    await connected(page, 3);
    const sent = [];
    for (const sender of 'ABC') {
      await sendTen(page, sender);
      sent.push(...burst(sender));
      for (const letter of 'ABC') await eventually(() => words(page, letter), sent);
    }
    await assertNoErrors(page);
  });

  for (const sender of TRANSPORTS) {
    test(`a sender on ${sender} gets none of its own jobs and requests, and all replies`, async (t) => {
      const page = await open(t, `/client?auth=${API_TOKEN}`);
      // With two workers on SSE, ten requests at once would use up the browser's connections.
      const transports = [sender, sender === 'socket' ? 'socket' : 'events', 'events'];
      const clients = sender === 'socket' ? 3 : 2;
      const shares = () => page.locator('#spread .count').allTextContents();

      await create(page, 'push-pull', transports, clients);
      await sendTen(page);
      await eventually(shares, ['0', '5', '5']);
      await assertNoErrors(page);

      await create(page, 'fan-in-out', transports, clients);
      await sendTen(page);
      await eventually(async () => (await bodies(page, 'A')).map((body) => body.replace(/^from [BC]: /, '')).sort(), burst('A').sort());
      await eventually(shares, ['0', '5', '5']);
      await assertNoErrors(page);

      await create(page, 'req-repl', transports);
      await sendTen(page);
      await eventually(() => bodies(page, 'A'), ['B', 'C'].flatMap((letter) => burst('A').map((body) => `from ${letter}: ${body}`)).sort());
      await eventually(shares, ['0', '10', '10']);
      await assertNoErrors(page);
    });
  }

  // Jobs and requests are not stored, so only the first of a burst is certain to find a waiting poll.
  test('a polling worker gets part of a burst, and says that it can miss the rest', async (t) => {
    const page = await open(t, `/client?auth=${API_TOKEN}`);
    for (const pattern of ['push-pull', 'fan-in-out', 'req-repl']) {
      await create(page, pattern, ['socket', 'socket', 'polls']);
      await eventually(async () => /misses what is sent between two polls/.test((await words(page, 'C', 'info')).at(-1)), true);
      await sendTen(page);
      await eventually(async () => (await words(page, 'C')).length > 0, true);
      if (pattern !== 'push-pull') await eventually(async () => (await bodies(page, 'A')).some((body) => body.startsWith('from C')), true);
      await eventually(async () => (await words(page, 'B')).length > 0, true);
      await assertNoErrors(page);
    }
  });

  test('Sent does not count refused messages, on any transport', async (t) => {
    const page = await open(t, '/client', { allowed: /status of (401|404|413|426)/ });
    const send = async (text, counter) => {
      await connected(page, 1);
      await page.fill('#body-A', text);
      await page.press('#body-A', 'Enter');
      await eventually(() => page.textContent('.counters .sent'), counter);
    };
    const joinAs = async (id, token) => {
      await submitJoin(page, id, token);
      await notice(page, `Joined ${id}.`);
    };
    const user = (...may) => sign('ada', { wrs: Object.fromEntries(may.map((right) => [right, ['small:*', 'few:*']])) });
    await joinAs('small:a', user('receive', 'send'));
    await send('fits', '1 · 4 B');
    for (const [n, transport] of TRANSPORTS.entries()) {
      await page.selectOption('.by', transport);
      await send('x'.repeat(21), `1 · ${n + 1} refused`);
    }
    for (const token of [user('receive', 'send'), user('send')]) {
      await joinAs('few:a', token);
      await eventually(() => page.textContent('.counters .sent'), '0 · 0 B');
      await send('x'.repeat(21), '0 · 1 refused');
    }
    // This one has a plain WebSocket with cursors.
    await joinAs('small:a', user('send'));
    await send('x'.repeat(21), '0 · 1 refused');
    await send('x'.repeat(2000), '0 · 2 refused');
  });

  test('a message that looks like a refusal is shown as a message', async (t) => {
    const page = await open(t, `/client?auth=${API_TOKEN}`);
    const texts = ['{"type":"error","code":"oops","message":"x"}', '!warning {"code":"oops"}'];
    for (const [pattern, name] of [['pub-sub', ''], ['push-pull', ''], ['push-pull', 'lookalike:jobs']]) {
      await page.fill('#name', name);
      await create(page, pattern, ['socket', 'socket', 'socket']);
      await card(page, 'C').locator('.remove').click();
      await eventually(() => page.textContent('#channel-clients'), '2');
      // Only a client that has sent something can be refused.
      await card(page, 'B').locator('.send').click();
      await eventually(() => words(page, 'B'), ['hello from B']);
      for (const text of texts) {
        await page.fill('#body-A', text);
        await page.press('#body-A', 'Enter');
      }
      await eventually(() => words(page, 'B'), ['hello from B', ...texts]);
      await assertNoErrors(page);
    }
  });

  test('a receive-only link takes no work from the workers unasked', async (t) => {
    const page = await open(t, '/client');
    for (const pattern of ['fan-in-out', 'push-pull', 'work-queue']) {
      const { id, token } = await node.create(pattern, {}, AS_OPERATOR);
      const created = await fetch(`${node.origin}/channels/${id}/tokens`, { method: 'POST', headers: AS_OPERATOR, body: '{"may":["receive"]}' });
      await page.evaluate((hash) => { location.hash = hash; }, `id=${id}&token=${(await created.json()).token}`);
      await notice(page, `Joined ${id}. ${pattern === 'fan-in-out' ? 'This token cannot reply' : 'Select “Accept work”'}`);
      await page.click('#add');
      await connected(page, 2);
      const post = (route) => fetch(`${node.origin}/channels/${id}/${route}?token=${token}`, { method: 'POST', body: 'work' });
      assert.equal((await post(pattern === 'fan-in-out' ? 'requests' : 'messages')).ok, pattern === 'work-queue', 'there is no worker');
      assert.equal(await page.locator('.pull:visible').count(), pattern === 'fan-in-out' ? 0 : 2);
    }
    await card(page, 'A').getByLabel('Accept work').check();
    await eventually(() => words(page, 'A'), ['work']);
    await assertNoErrors(page);
  });

  test('the API token is not accepted as a channel\'s token, and is neither shown nor saved', async (t) => {
    const page = await open(t, '/client', { allowed: /status of 401/ });
    await manage(node, 'PUT', '/channels/room:a', '{}');
    const unnamed = await node.create('echo', {}, AS_OPERATOR);
    for (const [id, reason] of [[unnamed.id, '401: '], ['room:a', 'This is the API token.']]) {
      await submitJoin(page, id, API_TOKEN);
      await notice(page, reason);
    }
    assert.equal(await page.getAttribute('#join-token', 'type'), 'password');
    assert.ok(!await page.evaluate((token) => JSON.stringify([localStorage, document.body.innerHTML]).includes(token), API_TOKEN));
    await submitJoin(page, unnamed.id, unnamed.token);
    await notice(page, `Joined ${unnamed.id}.`);
  });

  test('the API token is not shown or saved if a proxy hides the route that recognizes it', async (t) => {
    const page = await open(t, '/client', { allowed: /WebSocket connection|status of (401|403|426)/ });
    await page.route('**/log-level', (route) => route.fulfill({ status: 403, json: {} }));
    await manage(node, 'PUT', '/channels/room:hidden', '{}');
    await submitJoin(page, 'room:hidden', API_TOKEN);
    await notice(page, 'Could not join room:hidden');
    assert.ok(!await page.evaluate((token) => JSON.stringify([localStorage, document.body.innerHTML]).includes(token), API_TOKEN));
  });

  test('a refused client has not joined', async (t) => {
    const { id, token } = await node.create('echo', { clientLimit: 0 }, AS_OPERATOR);
    const page = await open(t, `/client#id=${id}&token=${token}`, { allowed: /WebSocket connection|status of (401|426)/ });
    await notice(page, `Could not join ${id}: the channel is full (0)`);
  });

  test('a receive-only link does not replace the saved token', async (t) => {
    const { id, token } = await node.create('pub-sub', {}, AS_OPERATOR);
    const created = await fetch(`${node.origin}/channels/${id}/tokens`, { method: 'POST', headers: AS_OPERATOR, body: '{"may":["receive"]}' });
    const page = await open(t, `/client#id=${id}&token=${token}`, { allowed: /status of 401/ });
    await notice(page, 'Joined');
    await page.evaluate((hash) => { location.hash = hash; }, `id=${id}&token=${(await created.json()).token}`);
    await eventually(() => page.locator('#kept .again').allTextContents(), [`${id} pub-sub (receive)`, `${id} pub-sub`]);
    await connected(page, 1);
    await page.locator('#kept .again').last().click();
    await eventually(() => page.textContent('#channel-token'), token);
    await connected(page, 1);
  });

  for (const [width, height] of [[1366, 660], [390, 740]]) {
    test(`at ${width} by ${height}, errors and the first log are in sight, and a double click creates one channel`, async (t) => {
      const page = await open(t, `/client?auth=${API_TOKEN}`, { width, height, allowed: /status of 40[04]/ });
      await page.fill('#timeout', 'soon');
      await page.press('#timeout', 'Enter');
      await notice(page, '400: ');
      assert.ok(await isInSight(page, '#notice'));
      await page.fill('#timeout', '');
      const before = (await manage(node, 'GET', '/channels')).length;
      await page.locator('#create .primary').dblclick();
      await connected(page, 3);
      await eventually(() => isInSight(page, '.log'), true);
      assert.equal((await manage(node, 'GET', '/channels')).length, before + 1);
      await submitJoin(page, '0000-0000', 'none');
      await notice(page, '404: ');
      assert.ok(await isInSight(page, '#notice'));
    });
  }
});
