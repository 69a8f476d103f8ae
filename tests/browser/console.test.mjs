// The console, against a node with named channels, users, a webhook and a Pusher app.

import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, before, describe, test } from 'node:test';
import { eventually, noSidewaysScroll, splitBadgeWords, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { SETUP } from './setups.mjs';

const API_TOKEN = 'open+sesame/=';
const SECRET = 'a secret of at least thirty-two bytes';
const MARKUP = '<img src=x onerror="document.title=1"><b>&amp;</b>';
const USER = `eve ${MARKUP} #?&user=ada`;
// As hostile as a channel name can be: each of these characters has a meaning in an address.
const ROOM = 'room:a+b=c|d@e~.';
const SETTINGS = {
  WRS_AUTH: 'true', WRS_AUTH_TOKEN: API_TOKEN, WRS_AUTH_RESOURCES: 'manage', WRS_JWT_SECRET: SECRET,
  WRS_AUTHORIZE_SECRET: `whsec_${btoa(SECRET)}`,
  WRS_NAMESPACES: JSON.stringify({
    news: { pattern: 'pub-sub', history: true, maxChannels: 5, allow: [
      { channels: 'news:top', may: 'receive', anonymous: true },
      { channels: ['news:{sub}', 'news:all:*'], may: ['receive', 'send'], if: { role: MARKUP } },
    ] },
    plain: { authorize: { url: 'http://backend.example/rights?key=1' } },
  }),
  WRS_PUSHER_APP: '3:key:secret', WRS_HOOKS: 'true', WRS_HOOKS_ALLOW: '127.0.0.0/8',
};

const LINKS = ['#/channel?id=room:x%2F..%2F..%2Fbackup', '#/pusher-channel?app=3&name=..'];

function jwt(sub) {
  const iat = Math.floor(Date.now() / 1000);
  const claims = { sub, iat, exp: iat + 3600, wrs: { receive: ['room:*'], send: ['room:*'], info: { name: MARKUP } } };
  const signed = [{ alg: 'HS256' }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  return `${signed}.${createHmac('sha256', SECRET).update(signed).digest('base64url')}`;
}

describe('console', { skip: withoutChromium }, () => {
  let node;
  let browser;
  // Passes the challenge, and fails every delivery.
  const endpoint = createServer((request, response) => {
    response.statusCode = request.method === 'GET' ? 200 : 500;
    response.end(new URL(request.url, 'http://a').searchParams.get('challenge'));
  });
  before(async () => { [node, browser] = await Promise.all([startNode(SETTINGS), startBrowser(), once(endpoint.listen(0, '127.0.0.1'), 'listening')]); });
  after(async () => { await browser?.close(); await node?.stop(); endpoint.close(); endpoint.closeAllConnections(); });

  const call = (method, path, token, body) => fetch(`${node.origin}/${path}`, { method, headers: { Authorization: `Bearer ${token}` }, body });
  const room = `channels/${encodeURIComponent(ROOM)}`;

  test('an operator finds a user, reads the messages, disconnects and bans, and sees all text as text', async () => {
    const token = jwt(USER);
    const url = `http://127.0.0.1:${endpoint.address().port}/hook`;
    assert.equal((await call('PUT', room, API_TOKEN, '{"pattern":"pub-sub","history":true,"presence":true,"presenceState":true}')).status, 201);
    assert.equal((await call('POST', `${room}/hooks`, API_TOKEN, JSON.stringify({ url }))).status, 201);
    const unnamed = await node.create('pub-sub', { history: true }, { Authorization: `Bearer ${API_TOKEN}` });
    await call('POST', `channels/${unnamed.id}/messages`, unnamed.token, 'private');
    await call('POST', `${room}/messages`, token, `stored ${MARKUP}`);
    const [first, second] = [await call('GET', `${room}/stream`, token), await call('GET', `${room}/stream`, token)];

    const { page, asked, leave } = await visit(browser, node.origin, '/', { allowed: /status of 401/ });
    const open = (name) => page.locator('#tabs').getByRole('link', { name }).press('Enter');
    const cells = (table, title) => page.getByRole('table', { name: table, exact: true }).locator(`td[data-title="${title}"]`).allTextContents();
    const messages = () => page.locator('.messages pre').allTextContents();
    const confirm = (name) => page.getByRole('dialog').getByRole('button', { name }).press('Enter');
    const showsOnlyText = async () => {
      assert.equal(await page.locator('#view img, #view b').count(), 0);
      assert.deepEqual(await splitBadgeWords(page), []);
      await page.setViewportSize({ width: 360, height: 740 });
      assert.ok(await noSidewaysScroll(page), `${page.url()} is wider than a phone`);
      await page.setViewportSize({ width: 1280, height: 900 });
    };

    // Signing in.
    assert.ok(await page.locator('#s-create').isVisible() && !await page.locator('#tabs').isVisible());
    const signIn = async (text) => { await page.getByLabel('API token').fill(text); await page.keyboard.press('Enter'); };
    await signIn('wrong');
    await page.getByText('This is not the API token.').waitFor();
    await signIn(API_TOKEN);
    await eventually(() => page.getByRole('region', { name: 'Clients' }).locator('dd').textContent(), '2');
    assert.equal(await page.evaluate(() => document.activeElement.textContent), 'Overview');
    await showsOnlyText();

    // A named channel.
    await open('Channels');
    await eventually(() => cells('Channels', 'Channel'), [ROOM, unnamed.id]);
    await page.getByLabel('Search').fill('A+B=');
    await eventually(() => cells('Channels', 'Channel'), [ROOM]);
    await page.getByRole('link', { name: ROOM }).click();
    await eventually(messages, [`stored ${MARKUP}`]);
    await call('POST', `${room}/messages`, token, `live ${MARKUP}`);
    await eventually(messages, [`live ${MARKUP}`, `stored ${MARKUP}`]);
    assert.deepEqual(await page.locator('.messages bdi').allTextContents(), [USER, USER]);
    await eventually(() => cells('Presence', 'User'), [USER]);
    assert.deepEqual(await cells('Presence', 'Info'), [JSON.stringify({ name: MARKUP })]);
    const state = { status: MARKUP };
    assert.ok((await call('PUT', `connections/${first.headers.get('WRS-Client-Id')}/state`, token, JSON.stringify({ channel: ROOM, state }))).ok);
    await eventually(() => cells('Presence', 'States'), [JSON.stringify(state)]);
    await showsOnlyText();

    // Disconnecting and banning.
    await page.getByRole('table', { name: 'Presence' }).getByRole('link').click();
    await eventually(() => cells('Connections', 'User'), [USER, USER]);
    assert.equal(await page.getByLabel('User', { exact: true }).inputValue(), USER);
    await showsOnlyText();
    await page.getByRole('button', { name: 'Disconnect' }).first().press('Enter');
    await confirm('Disconnect');
    await eventually(() => cells('Connections', 'User'), [USER]);
    await page.getByRole('button', { name: 'Ban' }).press('Enter');
    await showsOnlyText();
    await confirm('Ban');
    const codes = await Promise.all([first, second].map(async (stream) => JSON.parse((await stream.text()).trim().split('\n').at(-1)).code));
    assert.deepEqual(codes.sort(), [1001, 4401]);
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal((await call('POST', `${room}/messages`, token, 'banned')).status, 401);
    await page.getByRole('link', { name: 'Refusals of this user' }).click();
    await eventually(async () => (await cells('Refusals', 'Reason')).some((text) => text.startsWith('token-revoked401')), true);
    assert.deepEqual(new Set(await cells('Refusals', 'User')), new Set([USER]));
    await showsOnlyText();
    await page.getByLabel('Log level').selectOption('warn');
    await eventually(async () => (await (await call('GET', 'log-level', API_TOKEN)).json()).data[0].level, 'warn');
    await open('Bans');
    await eventually(() => cells('Bans', 'User'), [USER]);
    assert.match((await cells('Bans', 'Status'))[0], /^banned until/);
    await page.getByRole('button', { name: 'Lift' }).press('Enter');
    await confirm('Lift');
    await page.getByText('Nobody is banned.').waitFor();
    assert.ok((await call('POST', `${room}/messages`, token, 'back')).ok);
    await page.getByLabel('User', { exact: true }).fill(USER);
    await page.getByRole('button', { name: 'Recheck…' }).press('Enter');
    await page.getByRole('dialog').getByLabel('Channel').fill('plain:1');
    await confirm('Recheck');
    await page.getByText('Subscriptions checked: 0. Ended: 0.').waitFor();

    await open('Webhooks');
    await eventually(async () => [await cells('Webhooks', 'Endpoint'), await cells('Webhooks', 'State')], [[url], ['failing']]);
    await open('Nodes');
    await eventually(() => cells('Nodes', 'Role'), ['leader']);

    // A channel without a name needs its own token.
    await open('Channels');
    await page.getByRole('link', { name: unnamed.id }).click();
    const paste = async (text) => { await page.getByLabel('Channel token', { exact: true }).fill(text); await page.keyboard.press('Enter'); };
    await paste('wrong');
    await page.getByText('The token is not valid for this channel.').waitFor();
    await paste(unnamed.token);
    await eventually(messages, ['private']);

    // The namespaces. The count follows a creation, and the name leads to the channels.
    await open('Namespaces');
    await eventually(() => cells('Namespaces', 'Namespace'), ['news', 'plain']);
    assert.deepEqual([await cells('Namespaces', 'Pattern'), await cells('Namespaces', 'Features')], [['pub-sub', '–'], ['history', '–']]);
    assert.deepEqual(await page.locator('.rules li').allTextContents(),
      ['Anyone may receive on news:top', `Users with role = ${JSON.stringify(MARKUP)} may receive and send on news:{sub}, news:all:*`,
        'Users have the rights that http://backend.example/rights grants']);
    await call('POST', 'channels/news:top/messages', API_TOKEN, 'first use');
    await eventually(() => cells('Namespaces', 'Channels'), ['1 of 5', '0 of 100,000']);
    assert.deepEqual(await cells('Namespaces', 'Differences'), ['–', '–']);
    // A shared channel always has the settings of its namespace.
    if (SETUP !== 'relays') {
      await call('PATCH', 'channels/news:top', API_TOKEN, JSON.stringify({ clientLimit: 7 }));
      await eventually(async () => (await cells('Namespaces', 'Differences'))[0].includes('Run wrs update --namespace news.'), true);
    }
    await showsOnlyText();
    await page.getByRole('link', { name: 'news', exact: true }).click();
    await eventually(() => cells('Channels', 'Channel'), ['news:top']);

    // The order of names continues on the next page.
    const names = Array.from({ length: 30 }, (_, number) => `page:a+${number}`).sort();
    await Promise.all(names.map((name) => call('PUT', `channels/${encodeURIComponent(name)}`, API_TOKEN, '{"pattern":"echo"}')));
    await open('Channels');
    await eventually(() => cells('Channels', 'Channel'), ['news:top', ...names.slice(0, 24)]);
    await page.getByRole('button', { name: 'Next' }).click();
    await eventually(() => cells('Channels', 'Channel'), [...names.slice(24), ROOM, unnamed.id]);
    await Promise.all(names.map((name) => call('DELETE', `channels/${encodeURIComponent(name)}`, API_TOKEN)));
    await open('Queues');
    await page.getByText('There are no work queues yet.').waitFor();

    // A feed.
    const feed = { channels: ['watched:*'], events: ['message', 'occupancy'] };
    await call('PUT', 'channels/feed:app', API_TOKEN, JSON.stringify({ pattern: 'pub-sub', history: true, feed }));
    await call('PUT', 'channels/watched:a', API_TOKEN, '{"pattern":"pub-sub","history":true}');
    const watcher = await call('GET', 'channels/watched:a/stream', API_TOKEN);
    await call('POST', 'channels/watched:a/messages', API_TOKEN, MARKUP);
    await open('Channels');
    await page.getByRole('link', { name: 'feed:app' }).click();
    await eventually(() => cells('Occupied sources', 'Source'), ['watched:a']);
    await page.locator('.messages li', { hasText: MARKUP }).getByText('watched:a').waitFor();
    await showsOnlyText();
    await watcher.body.cancel();

    // A Pusher channel.
    const member = JSON.stringify({ user_id: USER });
    const socketId = await page.evaluate((address) => new Promise((done) => {
      window.pusher = new WebSocket(address);
      window.pusher.onmessage = (event) => done(JSON.parse(JSON.parse(event.data).data).socket_id);
    }), `${node.origin.replace('http', 'ws')}/app/key`);
    const channel = 'presence-a,b;c=d@e';
    const say = (message) => page.evaluate((text) => new Promise((done) => {
      window.pusher.onmessage = () => done();
      window.pusher.send(text);
      if (text.includes('client-')) done();
    }), JSON.stringify(message));
    const auth = `key:${createHmac('sha256', 'secret').update(`${socketId}:${channel}:${member}`).digest('hex')}`;
    await say({ event: 'pusher:subscribe', data: { channel, auth, channel_data: member } });
    await open('Channels');
    await page.getByRole('link', { name: channel }).click();
    await eventually(() => cells('Presence', 'User'), [USER]);
    await page.getByText('live', { exact: true }).and(page.locator('.badge')).waitFor();
    await say({ event: `client-${MARKUP}`, channel, data: { text: MARKUP } });
    await eventually(messages, [JSON.stringify({ text: MARKUP })]);
    assert.equal(await page.locator('.messages .badge').textContent(), `client-${MARKUP}`);
    await showsOnlyText();

    // The session survives a reload, but not signing out.
    await page.reload();
    await page.getByRole('heading', { name: channel }).waitFor();
    await page.getByRole('button', { name: 'Sign out' }).click();
    assert.deepEqual(await page.evaluate(() => [sessionStorage.length, localStorage.length, document.getElementById('view').textContent]), [0, 0, '']);
    assert.ok(await page.getByLabel('API token').isVisible());

    const { paths } = await (await fetch(`${node.origin}/openapi.json`)).json();
    const documented = Object.keys(paths).map((path) => new RegExp(`^${path.replace(/\{\w+\}/g, '[^/]+')}$`));
    // Firefox lists the handshake of this test's own Pusher client as a request.
    const used = asked.filter((address) => address.startsWith('http') && !address.endsWith('/app/key'));
    assert.deepEqual(used.filter((address) => !documented.some((path) => path.test(address.slice(node.origin.length).split(/[?#]/)[0]))), []);
    assert.deepEqual(used.filter((address) => address.includes('sesame')), []);
    await leave();
  });

  test('signing in and out adds no refusal', async (t) => {
    // A spare connection of the browser must not time out.
    const fresh = await startNode({ ...SETTINGS, WRS_HANDSHAKE_TIMEOUT: '300000' });
    t.after(() => fresh.stop());
    const { page, asked, leave } = await visit(browser, fresh.origin, '/', { allowed: /status of 401.*\/cluster$/ });
    const signIn = async () => {
      await page.getByLabel('API token').fill(API_TOKEN);
      await page.keyboard.press('Enter');
      await eventually(() => page.getByRole('region', { name: 'Clients' }).locator('dd').textContent(), '0');
    };
    assert.ok(!await page.locator('#statistics').isVisible());
    assert.deepEqual(asked.filter((address) => address.endsWith('/metrics')), []);
    await signIn();
    await page.getByRole('button', { name: 'Sign out' }).click();
    assert.ok(!await page.locator('#statistics').isVisible());
    await signIn();
    await page.locator('#tabs').getByRole('link', { name: 'Refusals' }).click();
    await page.getByText('Nothing was refused recently.').waitFor();
    await leave();
  });

  test('a link cannot make the console request another route', async () => {
    const { page, asked, leave } = await visit(browser, node.origin, '/', { allowed: /status of 401/ });
    await page.getByLabel('API token').fill(API_TOKEN);
    await page.keyboard.press('Enter');
    await page.locator('#tabs').waitFor();
    for (const link of LINKS) {
      await page.evaluate((hash) => { location.hash = hash; }, link);
      await page.getByText('must be one path segment').first().waitFor();
    }
    assert.deepEqual(asked.filter((url) => /backup|stream/.test(url.split('#')[0])), []);
    await leave();
  });

  test('a stream shows its count beside its limit, and its end', async () => {
    const manage = (method, path, body) => call(method, `channels/answer:1${path}`, API_TOKEN, body);
    await manage('PUT', '', '{"pattern":"pub-sub","history":{"size":500,"ttl":"1h"},"closable":true}');
    await manage('POST', '/messages', 'first');
    const { page, leave } = await visit(browser, node.origin, '/', { allowed: /status of 401/ });
    await page.getByLabel('API token').fill(API_TOKEN);
    await page.keyboard.press('Enter');
    await page.locator('#tabs').getByRole('link', { name: 'Channels' }).click();
    await page.getByRole('link', { name: 'answer:1' }).click();
    const shown = () => Promise.all(['.facts div:has(dt:text("History")) dd', '.tools [role=status]', '.messages pre'].map((part) => page.locator(part).allTextContents()));
    await eventually(shown, [['1 message', '500 messages, 1 h'], ['live'], ['first']]);
    await manage('POST', '/close', 'last');
    const closed = [['2 messages, closed', '500 messages, 1 h'], ['closed'], ['last', 'first']];
    await eventually(shown, closed);
    await page.reload();
    await eventually(shown, closed);
    assert.ok(!await page.getByRole('button', { name: 'Pause' }).isVisible());
    await leave();
  });
});
