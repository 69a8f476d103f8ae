// Runs examples/chat as its guide says, on one node and on three relays.

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { isDeepStrictEqual } from 'node:util';
import { eventually, noSidewaysScroll, startBrowser, withoutChromium } from './browser.mjs';
import { ON_RELAYS, assertOnlyStorageDiffers, startExample } from './example.mjs';
import { startNode } from './node_of_wrs.mjs';
import { freePorts } from './ports.mjs';
import { PATIENCE_MS } from './users.mjs';

const root = fileURLToPath(new URL('../../', import.meta.url));
// The backend, the load balancer, three relays and Redis.
const PORT_COUNT = 6;
// The manual promises that the users of a killed relay leave within this time.
const LEAVE_MS = 15_000;
// Relays renew their leases every second, and 2.7 seconds without any renewal count as an outage. A shorter stall cannot cause that.
const STALL_MS = 1_500;
const MESSAGES_BEFORE_KILL = 10;
const PUBLISH_INTERVAL_MS = 500;
const POLL_INTERVAL_MS = 100;
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const read = (path) => readFileSync(join(root, path), 'utf8');
const chatGuide = () => read('examples/README.md').split(/^## /m).find((part) => part.startsWith('A team chat\n'));
const blocks = (markdown) => [...markdown.matchAll(/^```(\w+)\n([^]*?)^```/gm)].map(([, language, text]) => ({ language, text }));

async function startChat(t, browser, heading, env = {}) {
  const port = await freePorts(PORT_COUNT);
  const folder = mkdtempSync(join(tmpdir(), 'wrs-chat-'));
  const printed = startExample(t, heading, { CHAT_PORT: String(port), TMPDIR: folder, ...env });
  t.after(() => rmSync(folder, { recursive: true }));
  const [, address] = await printed(/Open the chat at (\S+)/);
  const uncaught = [];
  async function logIn(name, { withoutWebSocket = false, ...options } = {}) {
    const page = await browser.newPage(options);
    t.after(() => page.close());
    page.setDefaultTimeout(PATIENCE_MS);
    page.on('pageerror', (error) => uncaught.push(error.stack));
    if (withoutWebSocket) await page.addInitScript(() => { delete globalThis.WebSocket; });
    await page.goto(address);
    const type = (label, text) => page.getByLabel(label, { exact: true }).fill(text).then(() => page.keyboard.press('Enter'));
    await type('Name', name);
    const list = (id) => page.locator(`#${id} li > span`).allTextContents();
    return { name, page, type, list, shows: (id, wanted) => soon(() => list(id), wanted) };
  }
  // The backend's route returns only the newest messages, so this reads its database.
  function archive() {
    const database = join(folder, readdirSync(folder, { recursive: true }).find((path) => path.endsWith('chat.db')));
    const program = `import json, sqlite3, sys
print(json.dumps([row[0] for row in sqlite3.connect(sys.argv[1]).execute(sys.argv[2])]))`;
    const query = "SELECT user || ': ' || data FROM messages WHERE room = 'general' ORDER BY rowid";
    return JSON.parse(execFileSync('python3', ['-c', program, database, query]));
  }
  return { address, port, printed, uncaught, logIn, archive };
}

async function useEveryFeature({ address, port, uncaught, logIn }) {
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
  const status = async (channel) => (await fetch(`http://127.0.0.1:${port + 1}/channels/${channel}/messages?token=${token}`)).status;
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
  await Promise.all([admin, bob].map(({ page }) => page.close()));
}

async function recoverAndOverflow({ address, port, uncaught, logIn, archive }) {
  const ada = await logIn('ada');
  await ada.shows('messages', archive());
  for (const path of ['rooms', 'messages']) await ada.page.route(address + path, (route) => route.abort(), { times: 1 });
  await ada.page.reload();
  await ada.shows('messages', archive());

  // One more message than the page keeps.
  const texts = Array.from({ length: 201 }, (_, index) => String(index));
  const { session } = await ada.page.evaluate(() => JSON.parse(sessionStorage.getItem('account')));
  const { token } = await (await fetch(`${address}token`, { method: 'POST', headers: { Session: session } })).json();
  const headers = { 'Content-Type': 'application/x-ndjson' };
  await fetch(`http://127.0.0.1:${port + 1}/channels/room:general/messages?token=${token}`, { method: 'POST', headers, body: texts.join('\n') });
  await ada.shows('messages', texts.slice(1).map((text) => `ada: ${text}`));
  assert.deepEqual(uncaught, []);
}

// Waits until a page lists exactly these users. It waits beyond LEAVE_MS, so that a failure can say how late the page was, and why.
// Returns the last wrong list, its time, and what the page has said about its connection.
async function waitForOnline({ name, page, list }, wanted) {
  const deadline = Date.now() + PATIENCE_MS;
  const result = { name, users: [], wrongAt: Date.now(), notices: new Set() };
  while (Date.now() < deadline) {
    // The time is taken first, because a read that ends late may have seen the page in time.
    const readAt = Date.now();
    const users = await list('online');
    if (isDeepStrictEqual(users, wanted)) break;
    Object.assign(result, { users, wrongAt: readAt });
    // A page keeps its last list while it has no connection or no subscription.
    for (const text of await page.locator('#status, #messages i').allTextContents()) result.notices.add(text);
    await pause(POLL_INTERVAL_MS);
  }
  return result;
}

// Call this right after a kill. Requires that each page lists exactly these users within LEAVE_MS.
async function assertLeavesInTime(t, pages, wanted) {
  const killedAt = Date.now();
  // A stall of the whole machine is an outage of the engine, after which LEAVE_MS starts again (docs/spec/relays.md).
  let startedAt = killedAt;
  let tickedAt = killedAt;
  const ticker = setInterval(() => {
    if (Date.now() - tickedAt > STALL_MS) startedAt = Date.now();
    tickedAt = Date.now();
  }, POLL_INTERVAL_MS);
  const results = await Promise.all(pages.map((page) => waitForOnline(page, wanted))).finally(() => clearInterval(ticker));

  const lines = results.map(({ name, users, wrongAt, notices }) => (
    `${name} still listed [${users}] ${wrongAt - killedAt} ms after the kill (${[...notices].join(' | ')})`));
  if (startedAt > killedAt) lines.push(`the machine stalled until ${startedAt - killedAt} ms after the kill`);
  const report = lines.join('; ');
  t.diagnostic(report);
  assert.ok(results.every(({ wrongAt }) => wrongAt - startedAt <= LEAVE_MS), report);
}

async function killRelaysInTurn(t, { address, port, printed, uncaught, logIn, archive }) {
  const pages = await Promise.all([logIn('ada'), logIn('cleo', { withoutWebSocket: true })]);
  const [ada, cleo] = pages;
  const allShow = (read, wanted) => Promise.all(pages.map((page) => soon(() => read(page), wanted)));
  const online = ({ list }) => list('online');
  async function tokenOf(name) {
    const { session } = await (await fetch(`${address}login`, { method: 'POST', body: name })).json();
    return (await (await fetch(`${address}token`, { method: 'POST', headers: { Session: session } })).json()).token;
  }
  const [writer, confirmed] = [await tokenOf('writer'), []];
  // Relay 0 is the load balancer. Returns whether the message was confirmed.
  async function publish(relay, text) {
    const url = `http://127.0.0.1:${port + 1 + relay}/channels/room:general/messages?token=${writer}`;
    const response = await fetch(url, { method: 'POST', body: text, signal: AbortSignal.timeout(PATIENCE_MS) }).catch(() => null);
    if (response?.ok) confirmed.push(`writer: ${text}`);
    return response?.ok;
  }

  for (const relay of [1, 2, 3]) {
    // This user is connected to the relay itself and does not reconnect, so only the other relays can report the departure.
    const guest = `guest-${relay}`;
    await ada.page.evaluate(([url, channel]) => {
      const socket = new WebSocket(url);
      socket.onopen = () => socket.send(JSON.stringify({ op: 'subscribe', channel, state: { typing: true } }));
    }, [`ws://127.0.0.1:${port + 1 + relay}/connect?channels=user:${guest}&token=${await tokenOf(guest)}`, 'room:general']);
    await allShow(online, ['ada', 'cleo', guest]);
    await allShow(({ page }) => page.textContent('#typing'), `Typing: ${guest}`);

    // The relay dies right after its last receipt, so it may not have copied these messages to the feed.
    const [, pid] = await printed(RegExp(`Relay ${relay} is running.* (\\d+)\\n`));
    for (let number = 0; number < MESSAGES_BEFORE_KILL; number += 1) assert.ok(await publish(relay, `${number} before kill ${relay}`));
    process.kill(Number(pid), 'SIGKILL');
    let hasLeft = false;
    const leaving = assertLeavesInTime(t, pages, ['ada', 'cleo']).finally(() => { hasLeft = true; });
    const publishing = async () => {
      for (let number = 0; !hasLeft; number += 1) await publish(0, `${number} after kill ${relay}`).then(() => pause(PUBLISH_INTERVAL_MS));
    };
    await Promise.all([leaving, publishing()]);
    await allShow(({ page }) => page.textContent('#typing'), '');
    // The backend has learned of the departure from its feed.
    await allShow(async ({ list }) => (await list('away')).some((text) => text.startsWith(`${guest} last seen`)), true);

    await printed(RegExp(`(Relay ${relay} is running[^]*){2}`));
    for (const [name, { type }] of Object.entries({ ada, cleo })) {
      await type('Message', `back after kill ${relay}`);
      confirmed.push(`${name}: back after kill ${relay}`);
      await allShow(async ({ list }) => (await list('messages')).at(-1), confirmed.at(-1));
    }
  }

  // A message without a receipt may be stored too.
  await soon(() => archive().filter((text) => confirmed.includes(text)), confirmed);
  await allShow(({ list }) => list('messages'), archive());
  assert.deepEqual(uncaught, []);
}

// Each start builds the page in the same directory, so the tests run one at a time.
describe('applications with users', { skip: withoutChromium }, () => {
  let browser;
  before(async () => { browser = await startBrowser(); });
  after(async () => { await browser?.close(); });

  test('the code in the chat guide is that of the example', () => {
    const source = ['start', 'wrs.toml', 'backend.py', 'app.tsx', 'chat.tsx'].map((file) => read(`examples/chat/${file}`)).join('\n');
    const excerpts = blocks(chatGuide()).slice(1);
    assert.ok(excerpts.length > 0);
    for (const line of excerpts.flatMap(({ text }) => text.split('\n'))) assert.ok(source.includes(line.trim()), line);
  });

  test('the chat has login, private rooms, stored messages, last seen, an inbox and bans', async (t) => {
    const chat = await startChat(t, browser, 'A team chat');
    await useEveryFeature(chat);
    await t.test('the chat has no empty room after a failed load, and no hole in a long one', () => recoverAndOverflow(chat));
  });

  test('the backend of the chat survives a notice that it cannot publish', async (t) => {
    // This node has no namespaces, so it refuses every name.
    const node = await startNode();
    t.after(() => node.stop());
    const env = { ...process.env, CHAT_PORT: '0', CHAT_RELAY: node.origin, WRS_AUTH_TOKEN: '' };
    const program = 'import backend; backend.announce_change(); backend.notify("ada", "hello")';
    const { status, stderr } = spawnSync('../run-python', ['', '-c', program], { cwd: join(root, 'examples/chat'), env, encoding: 'utf8' });
    assert.deepEqual([status, stderr.match(/Cannot notify/g)?.length], [0, 2], stderr);
  });

  test('the backend of the chat reads the rooms of a user during a commit', (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-chat-'));
    t.after(() => rmSync(folder, { recursive: true }));
    const env = { ...process.env, CHAT_DATABASE: join(folder, 'chat.db') };
    // The log must outlast a transaction, because its removal blocks readers too.
    const program = `import os, store
with store.open_database():
    store.add_member("general", "ada")
    has_log = os.path.exists(os.environ["CHAT_DATABASE"] + "-wal")
    with store.transaction() as db:
        db.execute("BEGIN EXCLUSIVE")
        print(store.rooms_of("ada"), has_log)`;
    const { stdout, stderr } = spawnSync('../run-python', ['', '-c', program], { cwd: join(root, 'examples/chat'), env, encoding: 'utf8' });
    assert.equal(stdout, "['general'] True\n", stderr);
  });

  test('the same chat runs on three relays behind a load balancer', async (t) => {
    assertOnlyStorageDiffers('chat');
    const chat = await startChat(t, browser, ON_RELAYS, { WRS_SHARDS: '2' });
    await t.test('it has every feature', () => useEveryFeature(chat));
    await t.test('while relays are killed in turn, members are right and the archive has every confirmed message', (t) => killRelaysInTurn(t, chat));
  });
});
