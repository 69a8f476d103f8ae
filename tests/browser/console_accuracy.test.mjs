// The console changes only what the operator means, and shows what is true: after pasted text, lost responses, deletions and restarts.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, visit, withoutChromium } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';
import { freePort } from './ports.mjs';
import { startPostgres } from './postgres.mjs';
import { SETUP } from './setups.mjs';
import { PATIENCE_MS, SETTINGS, call, manage, sign } from './users.mjs';

const BIG = '12345678901234567891';
const room = { pattern: 'pub-sub', history: true, presence: true, presenceState: true, allow: [{ channels: 'room:*', may: ['receive', 'send'] }] };
const NAMESPACES = { room, chatroom: { pattern: 'pub-sub' }, jobs: { pattern: 'work-queue' } };
const withoutQueues = SETUP === 'relays' && 'relays have no work queues';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

describe('the accuracy of the console', { skip: withoutChromium }, () => {
  let folder;
  let settings;
  let node;
  let browser;
  async function start() {
    node = await startNode(settings);
    await soon(async () => (await call(node, 'GET', '/readyz')).status, 200);
  }
  before(async () => {
    folder = mkdtempSync(join(tmpdir(), 'wrs-console-'));
    settings = {
      ...SETTINGS, WRS_API_PORT: String(await freePort()), WRS_DATA_DIR: folder, WRS_NAMESPACES: JSON.stringify(NAMESPACES),
      WRS_SCHEDULES: `{"leap":{"queue":"jobs:reports","cron":"0 3 29 2 *","data":{"id":${BIG}}}}`,
      WRS_PUSHER_APP: '3:key:secret', WRS_HOOKS: 'true', WRS_HOOKS_ALLOW: '127.0.0.0/8',
    };
    await start();
    browser = await startBrowser();
  });
  after(async () => { await browser?.close(); await node?.stop(); rmSync(folder, { recursive: true }); });

  const SIGN_IN = `/?auth=${SETTINGS.WRS_AUTH_TOKEN}`;
  const publish = (channel, data, query = '') => manage(node, 'POST', `/channels/${channel}/messages${query}`, data);
  const addTasks = (queue, count) => manage(node, 'POST', `/channels/${queue}/messages`, 'task\n'.repeat(count), { 'Content-Type': 'application/x-ndjson' });

  async function openConsole(t, view, allowed, { origin } = node) {
    const { page, leave } = await visit(browser, origin, SIGN_IN, { allowed });
    t.after(leave);
    page.setDefaultTimeout(PATIENCE_MS);
    // Views refresh every few seconds, and the tests would spend most of their time waiting for that.
    await page.evaluate(() => {
      const { setTimeout } = window;
      window.setTimeout = (run, ms) => setTimeout(run, ms === 2000 || ms === 3000 || ms === 5000 ? 400 : ms);
    });
    const open = (view) => page.evaluate((view) => { location.hash = `#/${view}`; }, view);
    await open(view);
    const dialog = page.getByRole('dialog');
    return {
      page,
      open,
      dialog,
      press: (name) => page.getByRole('button', { name, exact: true }).click(),
      confirm: (name) => dialog.getByRole('button', { name }).click(),
      cells: (table, title) => page.locator(`table[aria-label="${table}"] td[data-title="${title}"]`).allTextContents(),
      lines: () => page.locator('.messages :is(pre, .gap)').allTextContents(),
    };
  }

  async function subscribe(t, channel, user) {
    const response = await fetch(`${node.origin}/channels/${channel}/stream?token=${sign(user)}`);
    assert.equal(response.status, 200);
    t.after(() => response.body.locked || response.body.cancel().catch(() => {}));
    return response;
  }

  test('a bulk action applies to the filter that is shown, and only to the tasks that its dialog has counted', { skip: withoutQueues }, async (t) => {
    async function addDeadLetter(group) {
      await publish('jobs:bulk', 'task', `?group=${group}`);
      const [{ lease }] = await manage(node, 'POST', '/channels/jobs:bulk/leases');
      await manage(node, 'POST', `/channels/jobs:bulk/leases/${lease}/nack?dead=true`);
    }
    for (const group of ['customer-42', 'customer-42', 'a', 'b', 'c']) await addDeadLetter(group);
    const { page, dialog, press, confirm } = await openConsole(t, 'channel?id=jobs:bulk&state=dead');
    const scope = () => dialog.locator('dd').allTextContents();
    const filter = page.getByLabel('Only this group');
    await press('Retry all dead letters');
    await soon(scope, ['jobs:bulk', 'all groups', '5']);
    await confirm('Go back');

    await filter.fill('customer 42');
    await page.getByText('The filter "Only this group" is invalid.').waitFor();
    assert.equal(await page.getByRole('button', { name: /Discard|Retry/ }).count(), 0);
    await press('Pause');
    assert.equal(await dialog.count(), 0);

    // The operator leaves the field before the delay for typing has passed.
    const address = await filter.evaluate((input) => {
      input.value = 'customer-42 ';
      for (const type of ['input', 'focusout']) input.dispatchEvent(new Event(type, { bubbles: true }));
      return location.hash;
    });
    assert.match(address, /group=customer-42$/);
    await press('Discard all dead letters of group customer-42');
    await soon(scope, ['jobs:bulk', 'customer-42', '2']);
    await addDeadLetter('customer-42');
    await confirm('Discard');
    await page.getByText('Discarded 2 tasks.').waitFor();
    const groupsIn = async (state) => (await manage(node, 'GET', `/channels/jobs:bulk/tasks?state=${state}`)).map(({ group }) => group);
    assert.deepEqual(await groupsIn('dead'), ['a', 'b', 'c', 'customer-42']);

    await press('Show all groups');
    await press('Retry all dead letters');
    await soon(scope, ['jobs:bulk', 'all groups', '4']);
    await addDeadLetter('late');
    await confirm('Retry');
    await page.getByText('Retried 4 tasks.').waitFor();
    await page.getByRole('button', { name: /^Ready/ }).click();
    await press('Cancel all ready tasks');
    await soon(scope, ['jobs:bulk', 'all groups', '4']);
    await publish('jobs:bulk', 'task', '?group=later');
    await confirm('Cancel');
    await page.getByText('Cancelled 4 tasks.').waitFor();
    assert.deepEqual([await groupsIn('dead'), await groupsIn('ready')], [['late'], ['later']]);
  });

  test('a bulk action affects a counted task that has returned to its state, and says why it has affected fewer', { skip: withoutQueues }, async (t) => {
    const queue = '/channels/jobs:flaky';
    const add = async (data) => (await publish('jobs:flaky', data)).cursor;
    const lease = () => manage(node, 'POST', `${queue}/leases?limit=100&for=1h`);
    const fail = (tasks, how = 'delay=1h') => Promise.all(tasks.map(({ lease }) => manage(node, 'POST', `${queue}/leases/${lease}/nack?${how}`)));
    const run = (cursor) => manage(node, 'POST', `${queue}/tasks/${cursor}/run`);
    const tasksIn = async (state) => (await manage(node, 'GET', `${queue}/tasks?state=${state}`)).map(({ data }) => data).sort();
    const { page, open, dialog, press, confirm } = await openConsole(t, 'queues');
    async function ask(state, button, count) {
      await open(`channel?id=jobs:flaky&state=${state}`);
      await press(button);
      await soon(() => dialog.locator('dd').last().textContent(), count);
    }

    let cursors = await Promise.all(Array.from({ length: 50 }, () => add('flaky')));
    await fail(await lease());
    await ask('delayed', 'Cancel all delayed tasks', '50');
    await Promise.all(cursors.map(run));
    await fail(await lease());
    await confirm('Cancel');
    await page.getByText('Cancelled 50 tasks.').waitFor();

    // A worker could start a ready task between a check and its cancel, so one that has returned stays.
    const ready = await add('stays ready');
    await ask('ready', 'Cancel all ready tasks', '1');
    await manage(node, 'POST', `${queue}/leases/${(await lease())[0].lease}/release`);
    await confirm('Cancel');
    await page.getByText('Pause the queue, and repeat this.').waitFor();
    assert.deepEqual(await tasksIn('ready'), ['stays ready']);
    await manage(node, 'POST', `${queue}/tasks/${ready}/cancel`);

    // The oldest task is leased during the count, and delayed at the confirmation.
    await add('uncounted');
    const uncounted = await lease();
    cursors = [await add('stays'), await add('returns'), await add('starts')];
    await fail(await lease());
    await ask('delayed', 'Cancel all delayed tasks', '3');
    await run(cursors[1]);
    await add('new');
    await fail([...uncounted, ...await lease()]);
    await run(cursors[2]);
    const started = await lease();
    await confirm('Cancel');
    await page.getByText('Cancelled 2 of 3 tasks. The others were no longer delayed, or were about to start.').waitFor();
    assert.deepEqual([await tasksIn('delayed'), await tasksIn('leased')], [['new', 'uncounted'], ['starts']]);

    await add('dead');
    await fail([...started, ...await lease()], 'dead=true');
    await ask('dead', 'Retry all dead letters', '2');
    await manage(node, 'POST', `${queue}/dead/${cursors[2]}/retry`);
    await fail(await lease(), 'dead=true');
    // A task that the bulk request has retried dies again before the console sees the response.
    await page.route(/dead\/all\/retry/, async (route) => {
      const response = await route.fetch();
      await fail(await lease(), 'dead=true');
      await route.fulfill({ response });
    });
    await confirm('Retry');
    await page.getByText('Retried 2 tasks.').waitFor();
    assert.deepEqual([await tasksIn('ready'), await tasksIn('dead')], [['starts'], ['dead']]);

    // Of so many tasks, the console knows only the number.
    await addTasks('jobs:flaky', 1000);
    await ask('ready', 'Cancel all ready tasks', '1,001');
    await manage(node, 'POST', `${queue}/leases?for=1h`);
    await confirm('Cancel');
    await page.getByText('Cancelled 1,000 of 1,001 tasks. The others have moved since the count. Pause the queue').waitFor();
    await open('queues');
  });

  test('a task whose response is lost is added once, and shows its due time', { skip: withoutQueues }, async (t) => {
    await manage(node, 'PUT', '/channels/jobs:once', '{"pattern":"work-queue"}');
    const { page, dialog, press, confirm, cells } = await openConsole(t, 'channel?id=jobs:once&state=delayed');
    await page.evaluate(() => {
      const { fetch } = window;
      let losses = 2;
      window.fetch = async (url, options) => {
        const response = await fetch(url, options);
        if (options.method === 'POST' && losses-- > 0) throw new TypeError('lost');
        return response;
      };
    });
    await press('Add a task');
    await dialog.getByLabel('Delay').fill('36h');
    // An edited task is another task.
    for (const data of ['first', 'second']) {
      await dialog.getByLabel('Data').fill(data);
      await confirm('Add');
      await soon(async () => (await cells('Delayed tasks', 'Task')).at(-1), data);
      await dialog.getByText('The change may have been made.').waitFor();
    }
    await confirm('Add');
    await dialog.waitFor({ state: 'detached' });
    const tasks = await manage(node, 'GET', '/channels/jobs:once/tasks?state=delayed');
    assert.deepEqual(tasks.map(({ data }) => data), ['first', 'second']);
    const due = await page.evaluate((due) => new Date(due).toLocaleString('en', { dateStyle: 'medium', timeStyle: 'short', hourCycle: 'h23' }), tasks[0].due);
    assert.equal((await cells('Delayed tasks', 'Due'))[0], `${due}in 1.5 d`);
    await page.getByRole('link', { name: tasks[0].cursor }).click();
    await page.getByText('Due at').waitFor();
    assert.match(await page.locator('h1').getByText(tasks[0].cursor).evaluate((id) => window.getComputedStyle(id).fontFamily), /monospace/);
  });

  test('a pasted name finds and bans its user, and a ban that changes nothing says so', async (t) => {
    const stream = await subscribe(t, 'room:bans', 'eve');
    const { page, open, dialog, press, confirm, cells } = await openConsole(t, 'connections');
    await soon(() => cells('Connections', 'User'), ['eve']);
    await page.getByLabel('Address').fill('10.0.0');
    await page.getByText('The filter "Address" is invalid.').waitFor();
    assert.equal(await page.getByRole('button', { name: /Disconnect|Ban/ }).count(), 0);
    await page.getByLabel('Address').fill(' 10.0.0.1 ');
    await page.getByText('No connection matches these filters.').waitFor();

    await open('bans');
    await page.getByRole('heading', { name: 'Bans' }).waitFor();
    async function ban(length) {
      await page.getByLabel('User', { exact: true }).fill('eve ');
      await press('Ban…');
      await dialog.getByLabel('Duration').selectOption({ label: length });
      await confirm('Ban');
    }
    await ban('Forever');
    await page.getByText('The user is banned forever.').waitFor();
    assert.match(await stream.text(), /"code":4401/);
    await ban('1 hour');
    await dialog.getByText('The user is already banned forever.').waitFor();
  });

  test('a user with a space at the end is not taken for the user without it', async (t) => {
    await Promise.all([subscribe(t, 'room:spaces', 'pat '), subscribe(t, 'room:other', 'pat')]);
    const { page, dialog, confirm, cells } = await openConsole(t, 'channel?id=room:spaces');
    await page.getByRole('table', { name: 'Presence' }).getByRole('link').click();
    await soon(() => cells('Connections', 'User'), ['"pat "']);
    await page.getByLabel('Order').selectOption('unsent');
    await soon(() => page.evaluate(() => /user=pat%20&.*sort=unsent/.test(location.hash)), true);
    await page.getByRole('button', { name: /^Ban/ }).click();
    await dialog.getByText('"pat "').waitFor();
    await confirm('Ban');
    await dialog.waitFor({ state: 'detached' });
    assert.deepEqual((await manage(node, 'GET', '/revocations')).map(({ user }) => user).filter((user) => user.startsWith('pat')), ['pat ']);
  });

  test("a part of a user's name finds connections and refusals", async (t) => {
    for (const user of ['Émile Zola', 'camille']) {
      await subscribe(t, 'room:search', user);
      assert.equal((await fetch(`${node.origin}/channels/chatroom:closed/stream?token=${sign(user)}`)).status, 403);
    }
    const { page, open, cells } = await openConsole(t, 'overview');
    for (const view of ['Connections', 'Refusals']) {
      await open(view.toLowerCase());
      await page.getByRole('heading', { name: view }).waitFor();
      for (const [text, users] of [['MIL', ['camille', 'Émile Zola']], ['émile z', ['Émile Zola']]]) {
        await page.getByLabel('Search').fill(text);
        await soon(async () => (await cells(view, 'User')).sort(), users);
      }
    }
  });

  test('a search finds bans on every page, and a list returns to the previous page when its last one becomes empty', async (t) => {
    await Promise.all(Array.from({ length: 50 }, (_, number) => manage(node, 'POST', '/revocations', `{"user":"user-${number}","ban":"1h"}`)));
    await manage(node, 'POST', '/revocations', '{"user":"zoe","ban":"1h"}');
    const { page, press, cells } = await openConsole(t, 'bans');
    // The search then needs several pages.
    await page.route('**/revocations?limit=1000*', (route) => route.continue({ url: route.request().url().replace('1000', '20') }));
    for (const [text, users] of [['ZO', ['zoe']], ['r-4', ['user-4', ...Array.from({ length: 10 }, (_, n) => `user-4${n}`)]]]) {
      await page.getByLabel('Search').fill(text);
      await soon(() => cells('Bans', 'User'), users);
    }
    await page.getByLabel('Search').fill('');
    await press('Next');
    await page.getByText('Page 2').waitFor();
    for (const user of await cells('Bans', 'User')) await manage(node, 'DELETE', `/revocations?user=${user}`);
    await soon(async () => (await cells('Bans', 'User')).length, 50);
  });

  test('no address in the history signs in again after signing out', async (t) => {
    const { page, press } = await openConsole(t, 'overview', /status of 401/);
    const isSignedIn = () => page.locator('#tabs').isVisible();
    await page.reload();
    await soon(isSignedIn, true);
    await page.goto(`${node.origin}${SIGN_IN}&again#/bans`);
    await page.locator('#tabs').getByRole('link', { name: 'Nodes' }).click();
    await press('Sign out');
    // The first step stays in the document, and the second leaves it.
    for (const hash of ['#/bans', '#/overview']) {
      await page.evaluate(() => { setTimeout(() => history.back()); });
      await soon(() => page.evaluate(() => [location.hash, location.search.includes('auth')]).catch(String), [hash, false]);
      assert.ok(!await isSignedIn());
    }
    await page.reload();
    await page.getByLabel('API token').waitFor();
    assert.ok(!await isSignedIn());
  });

  test('six tabs watch six rooms, and streams over HTTP leave connections for requests', async (t) => {
    const { page } = await openConsole(t, 'bans');
    const tabs = [];
    for (let index = 0; index < 6; index++) {
      await publish(`room:tab-${index}`, 'stored');
      const tab = await page.context().newPage();
      tab.setDefaultTimeout(PATIENCE_MS);
      await tab.goto(`${node.origin}${SIGN_IN}#/channel?id=room:tab-${index}`);
      await tab.locator('.messages').getByText('stored').waitFor();
      tabs.push(tab);
    }
    for (const [index, tab] of tabs.entries()) {
      await publish(`room:tab-${index}`, 'new');
      await tab.bringToFront();
      await tab.locator('.messages').getByText('new').waitFor();
      await tab.getByText('Nobody is present.').waitFor();
    }
    for (const tab of tabs) {
      await tab.bringToFront();
      await tab.evaluate(() => { location.hash = '#/pusher-channel?app=3&name=presence-a'; });
      await tab.getByText('A channel of Pusher app').waitFor();
      await tab.locator('.badge.good').waitFor();
      await tab.getByText('Nobody is present.').waitFor();
    }
    const isHttp1 = await page.evaluate(() => performance.getEntriesByType('resource')[0].nextHopProtocol.startsWith('http/1'));
    await soon(() => Promise.all(tabs.map((tab) => tab.getByText('newer tabs need').count())), isHttp1 ? [1, 1, 0, 0, 0, 0] : [0, 0, 0, 0, 0, 0]);
  });

  test('a room returns after its deletion, and a long message can be read in full', async (t) => {
    await publish('room:again', 'before');
    const { page, press, lines } = await openConsole(t, 'channel?id=room:again', /status of 404/);
    await soon(lines, ['before']);
    await manage(node, 'DELETE', '/channels/room:again');
    // On relays, a shared room exists as long as someone asks for it.
    if (SETUP !== 'relays') await page.locator('#view > .notice', { hasText: 'Channel not found' }).waitFor();
    const long = `${'x'.repeat(4000)}end`;
    await publish('room:again', long);
    await soon(async () => (await lines())[0], `${long.slice(0, 4000)}…`);
    await press('Show all');
    assert.equal((await lines())[0], long);
    await soon(() => page.getByText('Channel not found').count(), 0);
    assert.deepEqual((await manage(node, 'GET', '/refusals')).filter(({ status, channel }) => status === 404 && channel === 'room:again'), []);
  });

  test('64-bit ids keep their digits, and the link of a namespace lists only its channels', async (t) => {
    const stream = await subscribe(t, 'room:ids', 'ada');
    const state = `{"id":${BIG}}`;
    const path = `/connections/${stream.headers.get('WRS-Client-Id')}/state`;
    await manage(node, 'PUT', path, `{"channel":"room:ids","state":${state}}`, { Authorization: `Bearer ${sign('ada')}` });
    for (const name of ['chatroom:lobby', 'room:+', 'roomy:room:1']) await call(node, 'PUT', `/channels/${encodeURIComponent(name)}`, '{"pattern":"pub-sub"}');
    const { page, open, cells } = await openConsole(t, 'channel?id=room:ids');
    await soon(() => cells('Presence', 'States'), [state]);
    await open('queues');
    if (!withoutQueues) await soon(() => cells('Schedules', 'Schedule'), [`leap${state}`]);
    await open('namespaces');
    await page.getByRole('link', { name: 'room', exact: true }).click();
    const names = (await manage(node, 'GET', '/channels?sort=name')).map(({ name }) => name);
    assert.ok(names.includes('chatroom:lobby'));
    await soon(() => cells('Channels', 'Channel'), names.filter((name) => name.startsWith('room:')));
  });

  test('the overview names failing webhooks', async (t) => {
    const endpoint = createServer((_request, response) => response.writeHead(500).end()).listen(0, '127.0.0.1');
    t.after(() => { endpoint.close(); endpoint.closeAllConnections(); });
    await once(endpoint, 'listening');
    for (const name of ['hooked:idle', 'hooked:broken']) {
      await manage(node, 'PUT', `/channels/${name}`, '{"pattern":"pub-sub","history":true}');
      await manage(node, 'POST', `/channels/${name}/hooks`, JSON.stringify({ url: `http://127.0.0.1:${endpoint.address().port}/`, verify: false }));
    }
    await publish('hooked:broken', 'hello');
    const { open, cells } = await openConsole(t, 'overview', /status of 404/);
    await soon(() => cells('Webhooks that need attention', 'Channel'), ['hooked:broken']);
    for (const name of ['hooked:idle', 'hooked:broken']) await manage(node, 'DELETE', `/channels/${name}`);
    if (withoutQueues) return;

    // The tasks of a failing endpoint are delayed or dead, and hardly ever ready.
    await manage(node, 'PUT', '/channels/hooked:tasks', '{"pattern":"work-queue"}');
    await addTasks('hooked:tasks', 6);
    await manage(node, 'POST', '/channels/hooked:tasks/hooks', JSON.stringify({ url: `http://127.0.0.1:${endpoint.address().port}/`, verify: false }));
    await soon(async () => (await manage(node, 'GET', '/channels/hooked:tasks')).delayed > 0, true);
    for (const [view, table] of [['overview', 'Webhooks that need attention'], ['webhooks', 'Webhooks'], ['channel?id=hooked:tasks', 'Webhooks']]) {
      await open(view);
      await soon(async () => (await cells(table, 'Undelivered')).map((text) => parseInt(text)), [6]);
    }
    await manage(node, 'DELETE', '/channels/hooked:tasks');
  });

  test('a restart shows as a gap, and resets the log level', async (t) => {
    const DOWN = /ERR_|WebSocket connection|status of (404|50\d)/;
    await publish('room:restart', 'before');
    await manage(node, 'PUT', '/log-level', '{"level":"warn"}');
    const { lines } = await openConsole(t, 'channel?id=room:restart', DOWN);
    await soon(lines, ['before']);
    const { page } = await openConsole(t, 'refusals', DOWN);
    const level = () => page.getByLabel('Log level').inputValue();
    await soon(level, 'warn');
    const { page: nodes } = await openConsole(t, 'nodes', DOWN);
    await nodes.locator('#view').getByText('Running as a single node.').waitFor();
    await node.kill();
    await nodes.getByText('The members of the cluster.').waitFor();
    await start();
    await publish('room:restart', 'after');
    // The engine keeps the messages of a relay.
    await soon(lines, SETUP === 'relays' ? ['after', 'before'] : ['after', 'Messages may have been missed', 'before']);
    await soon(level, 'info');
  });

  test('the overview explains the rows of a real outbox after a restart, and why its database is unavailable', { skip: withoutQueues }, async (t) => {
    const postgres = await startPostgres();
    t.after(postgres.stop);
    await postgres.execute(execFileSync(BINARY, ['outbox', 'schema'], { env: {}, encoding: 'utf8' }));
    await postgres.execute(`INSERT INTO wrs_outbox (channel, data, options) VALUES ('jobs:a', repeat('x', 2000000), NULL), ('jobs:b', '', '{"delay":"soon"}'),
      ('none:c', '', NULL), ('jobs:d', '', '{"group":"acme"}'), ('jobs:d', '', '{"group":"acme"}')`);
    const data = mkdtempSync(join(tmpdir(), 'wrs-console-'));
    const own = { ...SETTINGS, WRS_DATA_DIR: data, WRS_OUTBOX: postgres.url, WRS_NAMESPACES: '{"jobs":{"pattern":"work-queue","queue":{"groupSize":1}}}' };
    let forwarder = await startNode(own);
    t.after(async () => { await forwarder.stop(); rmSync(data, { recursive: true }); });
    await soon(async () => {
      const { data } = await (await call(forwarder, 'GET', '/outbox')).json();
      return [data?.refused.length, data?.waiting.map(({ reason }) => reason).sort()];
    }, [2, ['group-full', 'no-channel']]);
    assert.deepEqual(await manage(forwarder, 'GET', '/refusals?address=100::1'), []);
    await forwarder.stop();
    forwarder = await startNode(own);
    await soon(async () => (await call(forwarder, 'GET', '/readyz')).status, 200);

    const { page } = await openConsole(t, 'overview', /status of 50\d|ERR_/, forwarder);
    for (const reason of [/jobs:a.*WRS_MAX_MESSAGE_SIZE/, /jobs:b.*"delay"/, /none:c.*no-channel.*Add its namespace/, /jobs:d.*acme.*group-full.*raise groupSize/]) {
      await page.locator('table[aria-label$="rows of the outbox"] tr', { hasText: reason }).waitFor();
    }
    await postgres.stop();
    await page.getByText(/cannot use the outbox: .*refused.*Committed rows stay in the table/).waitFor();
  });

  async function mockOutbox(page) {
    const outbox = { metrics: {}, samples: 0, queries: 0, response: { json: { data: { refused: [], waiting: [] } } } };
    await page.route('**/metrics', (route) => {
      outbox.samples++;
      return route.fulfill({ body: Object.entries(outbox.metrics).map(([name, value]) => `wrs_outbox_${name} ${value}\n`).join('') });
    });
    await page.route('**/outbox', (route) => {
      outbox.queries++;
      return route.fulfill(outbox.response);
    });
    return outbox;
  }

  test('the overview has a line for the outbox only if the node has one', async (t) => {
    const { page } = await openConsole(t, 'overview');
    const line = page.locator('p.outbox');
    await line.waitFor({ state: 'attached' });
    assert.equal(await line.isVisible(), false);
    const outbox = await mockOutbox(page);
    for (const [values, className, text] of [
      [{ connected: 1 }, 'outbox hint', 'Outbox: 0 rows to publish. Refused: 0.'],
      [{ connected: 1, backlog_rows: 1200, waiting_rows: 7, oldest_seconds: 120, refused_rows: 1 }, 'outbox notice warn',
        'Outbox: 1,200 rows to publish, the oldest for 2 min. Waiting for a channel or group: 7. Refused: 1.'],
      [{ connected: 1, foreign: 1, stranded: 1 }, 'outbox notice warn',
        'Outbox: rows wait, and no server forwards them. This installation does not own the table, and leaves it alone. "wrs outbox adopt" hands it over. Refused: 0.'],
      [{ connected: 0, backlog_rows: 3 }, 'outbox notice', 'This node cannot use the outbox. Committed rows stay in the table. The log event outbox-unavailable has the reason.'],
    ]) {
      outbox.metrics = values;
      await soon(() => line.textContent(), text);
      assert.deepEqual([await line.isVisible(), await line.getAttribute('class')], [true, className]);
    }
  });

  test('the overview lists the rows that stay in the outbox, and queries the database only while there is a problem', async (t) => {
    const { page, press, cells } = await openConsole(t, 'overview', /status of 503/);
    const outbox = await mockOutbox(page);
    const line = page.locator('p.outbox');
    const cards = page.locator('section[aria-label$="rows of the outbox"]:visible');
    const row = async (kind) => (await Promise.all(['Row id', 'Channel', 'Reason', 'Age'].map((title) => cells(`${kind} rows of the outbox`, title)))).flat();
    async function expectNoQueries() {
      outbox.metrics = { connected: 1, backlog_rows: 5 };
      await soon(() => line.textContent(), 'Outbox: 5 rows to publish, the oldest for 0 s. Refused: 0.');
      await soon(() => cards.count(), 0);
      const { queries, samples } = outbox;
      await soon(() => outbox.samples >= samples + 3, true);
      assert.equal(outbox.queries, queries);
    }
    await expectNoQueries();
    assert.equal(outbox.queries, 0);

    const [markup, id] = ['<img src=x>', '9007199254740993'];
    const refused = [{ id, channel: markup, age: 120000, error: `Unknown option ${markup}.` }];
    const waiting = [{ id: 7, channel: 'jobs:mail', age: 3000, group: 'order-7', reason: 'group-full', remedy: 'Raise groupSize.' }];
    const listing = (foreign) => ({ body: JSON.stringify({ data: { foreign, refused, waiting } }).replace(`"${id}"`, id) });
    Object.assign(outbox, { metrics: { connected: 1, waiting_rows: 1 }, response: listing(false) });
    await soon(() => row('Refused'), [id, markup, `Unknown option ${markup}.`, '2 min']);
    assert.deepEqual(await row('Waiting'), ['7', 'jobs:mailgroup order-7', 'group-fullRaise groupSize.', '3 s']);
    assert.equal(await cards.count(), 2);
    refused.push(...[6, 5, 4, 3, 2].map((id) => ({ ...refused[0], id })));
    Object.assign(outbox, { metrics: { connected: 1, refused_rows: 1, foreign: 1 }, response: listing(true) });
    await soon(() => cards.locator('h2').allTextContents(), ['Refused rows of the outbox']);
    assert.equal(await cards.locator('tbody tr').count(), 5);
    await press('Show more refused rows of the outbox');
    assert.equal(await cards.locator('tbody tr').count(), 6);

    const detail = `This node cannot use the outbox: ${markup}. Committed rows stay in the table.`;
    outbox.response = { status: 503, json: { detail } };
    await page.getByText(`The rows of the outbox could not be listed. ${detail}`).waitFor();
    outbox.metrics = { connected: 0 };
    await soon(() => line.textContent(), detail);
    await expectNoQueries();
    assert.equal(await page.getByText('could not be listed').count(), 0);
  });
});
