// Runs examples/chat as its guide says.

import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { eventually, noSidewaysScroll, startBrowser, withoutChromium } from './browser.mjs';
import { startExample } from './example.mjs';
import { PATIENCE_MS } from './users.mjs';

const root = fileURLToPath(new URL('../../', import.meta.url));
// Two ports of its own for each process that runs this, below those that systems give to connections.
const PORT = 10000 + process.pid % 1000 * 2;
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const read = (path) => readFileSync(join(root, path), 'utf8');
const chatGuide = () => read('docs/examples.md').split(/^## /m).find((part) => part.startsWith('A team chat\n'));
const blocks = (markdown) => [...markdown.matchAll(/^```(\w+)\n([^]*?)^```/gm)].map(([, language, text]) => ({ language, text }));

describe('applications with users', { skip: withoutChromium, concurrency: true }, () => {
  let browser;
  before(async () => { browser = await startBrowser(); });
  after(async () => { await browser?.close(); });

  test('the code in the chat guide is that of the example', () => {
    const source = ['start', 'wrs.toml', 'backend.py', 'app.tsx', 'chat.tsx'].map((file) => read(`examples/chat/${file}`)).join('\n');
    const excerpts = blocks(chatGuide()).slice(1);
    assert.ok(excerpts.length > 3);
    for (const line of excerpts.flatMap(({ text }) => text.split('\n'))) assert.ok(source.includes(line.trim()), line);
  });

  test('the chat has login, private rooms, stored messages, last seen, an inbox and bans', async (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-chat-'));
    const printed = startExample(t, 'A team chat', { CHAT_PORT: String(PORT), TMPDIR: folder });
    t.after(() => rmSync(folder, { recursive: true }));
    const [, address] = await printed(/Open the chat at (\S+)/);
    const uncaught = [];
    async function logIn(name, { withoutWebSocket = false, ...options } = {}) {
      const page = await browser.newPage(options);
      page.setDefaultTimeout(PATIENCE_MS);
      page.on('pageerror', (error) => uncaught.push(error.stack));
      if (withoutWebSocket) await page.addInitScript(() => { delete globalThis.WebSocket; });
      await page.goto(address);
      const type = (label, text) => page.getByLabel(label, { exact: true }).fill(text).then(() => page.keyboard.press('Enter'));
      await type('Name', name);
      return { page, type, shows: (id, wanted) => soon(() => page.locator(`#${id} li > span`).allTextContents(), wanted) };
    }

    const [admin, bob] = await Promise.all([logIn('admin'), logIn('bob', { withoutWebSocket: true, viewport: { width: 360, height: 700 } })]);
    await Promise.all([admin, bob].map(({ shows }) => shows('online', ['admin (moderator)', 'bob'])));
    await admin.page.getByLabel('Message', { exact: true }).fill('hel');
    await soon(() => bob.page.textContent('#typing'), 'Typing: admin');
    await admin.type('Message', 'hello');
    await bob.shows('messages', ['admin: hello']);
    await soon(() => bob.page.textContent('#typing'), '');
    await bob.type('Message', '<b>text stays text</b>');
    const general = ['admin: hello', 'bob: <b>text stays text</b>'];
    const rust = ['admin: anyone here?', 'admin: still there?'];
    await admin.shows('messages', general);
    assert.ok(await noSidewaysScroll(bob.page));

    await bob.type('Message', '@admin psst');
    await admin.shows('inbox', ['Welcome, admin.', 'bob: psst']);
    await bob.shows('inbox', ['Welcome, bob.', 'bob: to admin: psst']);

    const { session } = await bob.page.evaluate(() => JSON.parse(sessionStorage.getItem('account')));
    const asBob = (path, body) => fetch(address + path, { method: 'POST', headers: { Session: session }, body });
    const { token } = await (await asBob('token')).json();
    const status = async (channel) => (await fetch(`http://127.0.0.1:${PORT + 1}/channels/${channel}/messages?token=${token}`)).status;
    const rooms = ({ page }, wanted) => soon(() => page.locator('#rooms button').allTextContents(), wanted);
    assert.deepEqual([await status('user:bob'), await status('user:admin'), (await asBob('ban', 'eve')).status, (await asBob('authorize', '{}')).status], [200, 403, 403, 401]);

    await admin.type('Create a room', 'rust');
    await admin.shows('online', ['admin (moderator)']);
    await admin.type('Message', 'anyone here?');
    await admin.shows('messages', ['admin: anyone here?']);
    await bob.type('Create a room', 'rust');
    await soon(() => bob.page.getByRole('alert').allTextContents(), ['You are not in #rust. Ask a member to invite you.']);
    assert.deepEqual([await status('room:rust'), (await asBob('messages', 'rust')).status, (await asBob('invite', 'bob\nrust')).status], [403, 403, 403]);
    await admin.type('Invite a user', 'bob');
    await bob.page.getByRole('button', { name: '# rust' }).click();
    await bob.shows('messages', ['admin: anyone here?']);
    await admin.shows('online', ['admin (moderator)', 'bob']);
    await bob.page.getByRole('button', { name: '# general' }).click();
    await bob.shows('messages', general);
    await admin.type('Message', 'still there?');
    await bob.page.locator('.unread', { hasText: '# rust' }).click();
    await bob.shows('messages', rust);
    await admin.page.getByLabel('Remove bob').click();
    await rooms(bob, ['# general']);
    await bob.shows('messages', general);
    assert.equal(await status('room:rust'), 403);

    await soon(async () => (await (await asBob('messages', 'general')).json()).messages.map(({ user, data }) => `${user}: ${data}`), general);
    await admin.page.reload();
    await admin.shows('messages', rust);
    await admin.page.getByRole('button', { name: '# general' }).click();
    await admin.shows('messages', general);

    const eve = await logIn('eve');
    await eve.shows('messages', general);
    await admin.shows('online', ['admin (moderator)', 'bob', 'eve']);
    await eve.page.close();
    await soon(async () => /^eve last seen \d/.test(await admin.page.locator('#away').textContent()), true);

    await admin.page.getByLabel('Ban bob').click();
    await soon(() => bob.page.getByRole('alert').allTextContents(), ['You are banned.']);
    await admin.shows('inbox', ['Welcome, admin.', 'bob: psst', 'You have banned bob for an hour.']);
    assert.deepEqual([await status('user:bob'), (await asBob('login', 'bob')).status], [401, 403]);
    await admin.shows('online', ['admin (moderator)']);
    assert.deepEqual(uncaught, []);
  });
});
