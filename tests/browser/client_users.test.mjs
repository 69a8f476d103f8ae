// The test client at /client and the API reference at /docs, with named channels, users, the console's sign-in and work queues.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually as within, noSidewaysScroll, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { snippets } from './snippets.mjs';
import { PATIENCE_MS, SETTINGS, call, manage, sign } from './users.mjs';

const API_TOKEN = SETTINGS.WRS_AUTH_TOKEN;
const NAMESPACES = { ...JSON.parse(SETTINGS.WRS_NAMESPACES), tasks: { pattern: 'work-queue', queue: { backoff: '10ms' } } };
NAMESPACES.room.presenceState = true;
const MARKUP = '<img src=x onerror="document.title=1"><b>&amp;</b>';

const eventually = (read, wanted) => within(read, wanted, PATIENCE_MS);
const card = (page, letter) => page.getByRole('article', { name: `Client ${letter}`, exact: true });
const words = (page, letter, way = 'in') => card(page, letter).locator(`.log .${way} .words`).allTextContents();
const connected = (page, count) => eventually(() => page.locator('.card[data-state=open]').count(), count);

async function submitJoin(page, id, token = '') {
  await page.getByLabel('Channel name or id').fill(id);
  await page.getByLabel('JWT or channel token').fill(token);
  await page.getByRole('button', { name: 'Join channel' }).click();
}

async function joinAs(page, id, token) {
  await submitJoin(page, id, token);
  await page.locator('#notice', { hasText: `Joined ${id}.` }).waitFor();
  await connected(page, 1);
}

async function signIn(page) {
  await page.getByLabel('API token').fill(API_TOKEN);
  await page.keyboard.press('Enter');
  await page.getByRole('button', { name: 'Sign out' }).waitFor();
}

async function send(page, letter, text) {
  await card(page, letter).getByLabel('Message', { exact: true }).fill(text);
  await card(page, letter).locator('.send').click();
}

describe('test client with users', { skip: withoutChromium }, () => {
  const data = mkdtempSync(join(tmpdir(), 'wrs-client-'));
  let node;
  let browser;
  before(async () => {
    [node, browser] = await Promise.all([startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES), WRS_DATA_DIR: data }), startBrowser()]);
  });
  after(async () => {
    await browser?.close();
    await node?.stop();
    rmSync(data, { recursive: true });
  });

  // Joining an absent channel gets 404 and 426 before it creates the channel.
  const open = (options = {}, path = '/client') => visit(browser, node.origin, path, { allowed: /status of (404|426)/, ...options });

  test('a user creates a room by joining it, and uses it over every transport', async () => {
    const [room, token] = ['room:Mixed+Case', sign('zoë')];
    const { page, asked, leave } = await open({ width: 360 });
    await joinAs(page, room, token);
    assert.deepEqual([await page.textContent('#channel-id'), await page.textContent('#channel-token')], [room, 'zoë']);
    for (const [letter, way] of [['B', 'events'], ['C', 'polls']]) {
      await page.getByRole('button', { name: 'Add client' }).click();
      // Chromium warns if a WebSocket is closed while it connects.
      await eventually(() => card(page, letter).getAttribute('data-state'), 'open');
      await card(page, letter).locator('.by').selectOption(way);
    }
    await connected(page, 3);
    const sent = [];
    for (const letter of 'ABC') {
      sent.push(`from ${letter}`);
      await send(page, letter, sent.at(-1));
      for (const receiver of 'ABC') await eventually(() => words(page, receiver), sent);
    }
    const stored = await manage(node, 'GET', `/channels/${encodeURIComponent(room)}/messages?since=all`);
    assert.deepEqual(stored.map(({ user }) => user), ['zoë', 'zoë', 'zoë']);

    // Another user appears with an info and a state, and as the sender on every transport.
    const [resource, other] = [`/channels/${encodeURIComponent(room)}`, { Authorization: `Bearer ${sign(MARKUP, { wrs: { info: MARKUP } })}` }];
    const stream = await call(node, 'GET', `/stream?channels=${encodeURIComponent(room)}`, undefined, other);
    const state = JSON.stringify({ channel: room, state: [MARKUP] });
    await manage(node, 'PUT', `/connections/${stream.headers.get('WRS-Client-Id')}/state`, state, other);
    await manage(node, 'POST', `${resource}/messages`, 'hi', { ...other, 'WRS-Name': 'chat' });
    for (const letter of 'ABC') {
      await eventually(() => card(page, letter).locator('.log :is(.user, .event)').allTextContents(), ['zoë', 'zoë', 'zoë', MARKUP, 'chat']);
    }
    const present = () => page.locator('#present bdi').allTextContents();
    await eventually(present, [MARKUP, JSON.stringify(MARKUP), JSON.stringify([MARKUP]), 'zoë', '2 connections']);
    assert.equal(await page.locator('main :is(img, b)').count(), 0);
    assert.ok(await noSidewaysScroll(page));
    await stream.body.cancel();
    await eventually(present, ['zoë', '2 connections']);

    // Joining comes first, and a user is offered nothing that needs the API token.
    assert.equal(await page.locator('.setup form').first().getAttribute('id'), 'join');
    for (const control of ['#pattern', '#copy-listener', '#delete']) assert.ok(!await page.isVisible(control), control);
    assert.deepEqual(asked.filter((url) => url.includes(token)), []);
    assert.deepEqual(await page.evaluate(() => [localStorage.length, sessionStorage.length]), [0, 0]);
    await leave();
  });

  test('a subscriber starts with the recent messages, and a publisher without that right can still send', async () => {
    await manage(node, 'PUT', '/channels/room:old', '{}');
    await call(node, 'POST', '/channels/room:old/messages', 'earlier');
    const { page, leave } = await open();
    await joinAs(page, 'room:old', sign('ada', { wrs: { send: ['room:old'] } }));
    assert.deepEqual([await page.textContent('#channel-may'), await page.isVisible('.by')], ['send', false]);
    await send(page, 'A', 'from a publisher');
    await eventually(async () => (await manage(node, 'GET', '/channels/room:old/messages?since=all')).length, 2);
    await submitJoin(page, 'room:old', sign('bob'));
    await eventually(() => words(page, 'A'), ['earlier', 'from a publisher']);
    assert.deepEqual(await words(page, 'A', 'info'), ['connected']);
    await leave();
  });

  test('a join that fails says why', async () => {
    const { page, leave } = await open({ allowed: /status of 40[0134]/ });
    const unnamed = await node.create('echo', {}, { Authorization: `Bearer ${API_TOKEN}` });
    for (const [id, token, reason] of [
      ['room:a', '', /^401: /],
      ['room:a', sign('ada', { seconds: 60, iat: 1000, exp: 1060 }), /^401: .*expired/],
      ['user:bob', sign('ada'), /^403: /],
      ['room:a b', sign('ada'), /^400: /],
      ['room:a', 'eyJ…', /^The token contains characters/],
      ['other:a', sign('ada', { wrs: { receive: ['other:*'] } }), /^404: other:a does not exist/],
      [unnamed.id, '', /needs its token/],
    ]) {
      await submitJoin(page, id, token);
      await page.locator('#notice.bad', { hasText: reason }).waitFor();
    }
    assert.equal(await page.locator('.card').count(), 0);
    await leave();
  });

  test('one sign-in serves the console and the test client', async () => {
    const { page, leave } = await open({ allowed: /status of (401|404|426)/ }, '/');
    await signIn(page);
    await page.getByRole('link', { name: 'Test client', exact: true }).click();
    await page.getByText('Signed in with the API token.').waitFor();
    await joinAs(page, 'live:operator');
    await send(page, 'A', 'as the operator');
    await eventually(() => words(page, 'A'), ['as the operator']);

    await page.getByRole('button', { name: 'Sign out' }).click();
    await connected(page, 0);
    await page.getByRole('link', { name: 'Home', exact: true }).click();
    await page.getByRole('heading', { name: 'Sign in to the console' }).waitFor();
    await page.getByRole('link', { name: 'Test client', exact: true }).click();
    await page.waitForURL('**/client');
    await signIn(page);
    await page.getByRole('link', { name: 'Home', exact: true }).click();
    await page.locator('#tabs').waitFor();
    await leave();
  });

  test('a user has only the rights of the JWT while the operator is signed in', async () => {
    const { page, leave } = await open({ allowed: /status of (403|404|426)/ });
    await signIn(page);
    await submitJoin(page, 'user:bob', sign('ada'));
    await page.locator('#notice.bad', { hasText: /^403: / }).waitFor();
    await joinAs(page, 'user:ada', sign('ada'));
    assert.deepEqual([await page.textContent('#channel-may'), await page.isVisible('.composer')], ['receive', false]);
    await leave();
  });

  test('an anonymous client follows a link, and resumes after the channel is created again', async () => {
    const { page, leave } = await open({}, '/client#id=news:top');
    assert.equal(await page.evaluate(() => document.activeElement.id), 'join-token');
    await page.keyboard.press('Enter');
    await connected(page, 1);
    assert.equal(await page.textContent('#channel-token'), 'anonymously');
    await manage(node, 'DELETE', '/channels/news:top');
    await eventually(() => page.textContent('#channel-countdown'), 'no longer exists');
    await card(page, 'A').getByRole('button', { name: 'Connect', exact: true }).click();
    await eventually(() => page.textContent('#channel-clients'), '1');
    await call(node, 'POST', '/channels/news:top/messages', 'again');
    await eventually(() => words(page, 'A'), ['again']);
    await leave();
  });

  test('where every request needs the API token, it is sent along with the JWT', async (t) => {
    const guarded = await startNode({ ...SETTINGS, WRS_AUTH_RESOURCES: '' });
    t.after(() => guarded.stop());
    const { page, leave } = await visit(browser, guarded.origin, `/client?auth=${API_TOKEN}`, { allowed: /status of (401|404|426)/ });
    await joinAs(page, 'room:guarded', sign('ada'));
    await send(page, 'A', 'through');
    await eventually(() => words(page, 'A'), ['through']);
    await leave();
  });

  test('a new work queue has a producer and two workers that acknowledge its tasks', async () => {
    const { page, leave } = await open();
    await signIn(page);
    await page.selectOption('#pattern', 'work-queue');
    await page.getByRole('button', { name: 'Create channel' }).click();
    await connected(page, 3);
    await card(page, 'A').getByRole('button', { name: 'Send 10' }).click();
    const tasks = Array.from({ length: 10 }, (_, n) => `hello from A ${n + 1}`);
    await eventually(async () => [...await words(page, 'B'), ...await words(page, 'C')].sort(), tasks.sort());
    assert.deepEqual(await words(page, 'A'), []);
    const id = await page.textContent('#channel-id');
    await eventually(async () => { const { ready, leased } = await manage(node, 'GET', `/channels/${id}`); return [ready, leased]; }, [0, 0]);
    await leave();
  });

  test('a joined work queue leases nothing until asked, and a task returns after a nack', async () => {
    const { page, leave } = await open();
    const counts = (wanted) => eventually(() => page.textContent('#channel-tasks dd'), wanted);
    await joinAs(page, 'tasks:mail', sign('ada', { wrs: { receive: ['tasks:*'], send: ['tasks:*'] } }));
    await page.getByRole('button', { name: 'Add client' }).click();
    await connected(page, 2);
    await send(page, 'A', 'send mail');
    await counts('1 ready, 0 delayed, 0 leased, 0 dead');
    await card(page, 'B').getByLabel('Accept work').check();
    const task = (attempt) => card(page, 'B').locator('.log li', { hasText: `attempt ${attempt}` });
    await task(1).getByRole('button', { name: 'Nack' }).click();
    await task(2).waitFor();
    await counts('0 ready, 0 delayed, 1 leased, 0 dead');
    await task(2).getByRole('button', { name: 'Ack', exact: true }).click();
    await counts('0 ready, 0 delayed, 0 leased, 0 dead');
    assert.deepEqual(await words(page, 'B'), ['send mail', 'send mail']);
    await leave();
  });

  test('the API reference sends a pasted token in a header, and lists the code of its refusal', async () => {
    await manage(node, 'POST', '/channels/tasks:reference/messages', 'a task');
    const { page, asked, leave } = await visit(browser, node.origin, '/docs');
    const operation = page.locator('#operations-queues-listGroups');
    await operation.locator('.opblock-summary-control').click();
    await operation.locator('tr[data-param-name=id] input').fill('tasks:reference');
    await page.locator('.auth-wrapper .authorize').click();
    await eventually(() => page.locator('.auth-container:focus-within h4 code').allTextContents(), ['apiToken']);
    assert.doesNotMatch(await page.textContent('.modal-ux'), /Query/);
    await page.keyboard.insertText(API_TOKEN);
    await page.keyboard.press('Enter');
    await page.locator('.modal-ux h6', { hasText: 'Authorized' }).waitFor();
    await page.locator('.close-modal').click();
    await operation.locator('.execute').click();
    await eventually(() => operation.locator('.live-responses-table .response .response-col_status').allTextContents(), ['200']);
    assert.deepEqual(asked.filter((url) => url.includes(API_TOKEN)), []);

    const asUser = { Authorization: `Bearer ${sign('ada', { wrs: { receive: ['tasks:*'] } })}` };
    const refusal = await (await call(node, 'GET', '/channels/tasks:reference/groups', undefined, asUser)).json();
    assert.deepEqual([refusal.status, refusal.code], [403, 'may-not-manage']);
    const documented = await operation.locator('tr[data-code="403"]').textContent();
    assert.ok(documented.includes('may-not-manage') && !documented.includes('may-not-receive'), documented);
    await leave();
  });

  test('the sample behind the home page\'s link to notifications works as printed', async () => {
    const [backend, inPage] = snippets('docs/examples.md', 'Notify many users').map(({ text }) => text);
    const AsyncFunction = (async () => {}).constructor;
    await new AsyncFunction('relay', backend)(new Relay(node.origin, API_TOKEN));
    const { page, leave } = await visit(browser, node.origin, '/client');
    const logged = [];
    page.on('console', (message) => logged.push(message.text()));
    await page.evaluate(`import('${node.origin}/wrs.js').then(({ connect }) => {
      const relay = connect('${node.origin}', { token: '${sign('ada')}' });
      ${inPage}
    })`);
    await eventually(() => logged.includes('Grace has posted a photo.'), true);
    await leave();
  });
});
