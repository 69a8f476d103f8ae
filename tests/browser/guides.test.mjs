// Follows the guides that extend the chat, each in a directory of its own, and uses the result in Chromium. The samples' pauses are shortened.
// esbuild stands in for Vite and Next.js, whose route handlers are plain functions.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, readdirSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { after, before, describe, test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { build } from 'esbuild';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { followChat, followJob, followNotify, followStream, followTasks } from './guides.mjs';
import { ROOT, createProject } from './installed.mjs';
import { Reader } from './reader.mjs';
import { PATIENCE_MS } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const shows = (page, text) => page.getByText(text).waitFor();
const submit = (page, field, text) => page.getByPlaceholder(field).fill(text).then(() => page.keyboard.press('Enter'));

const PAGE = `import { createRoot } from 'react-dom/client';
  import App from './web/src/App';
  createRoot(document.getElementById('root')).render(<App />);`;

const DJANGO_REQUESTS = `
from django.contrib.auth.models import User
from django.test import Client
client = Client(HTTP_HOST="localhost")
assert client.get("/api/token").status_code == 401
client.force_login(User.objects.create(username="josé"))
print("result:", client.get("/api/token").json()["token"])`;

describe('the guides', { skip: withoutChromium }, () => {
  let project;
  let browser;
  // These belong to the running test.
  let reader;
  let relay;
  let commands;

  before(async () => {
    project = createProject();
    browser = await startBrowser();
  });
  after(async () => {
    await browser?.close();
    project?.remove();
  });

  // Follows the chat guide in a new directory, which finds the packages in its parent.
  async function buildChat(t, tryIt) {
    const created = new Reader(mkdtempSync(join(project.folder, 'reader-')));
    t.after(() => created.close());
    reader = created;
    reader.adapt = (code) => code.replace('sleep(0.3)', 'sleep(0.02)').replace('sleep(300', 'sleep(20');
    await followChat(reader, (printed) => {
      [relay, commands] = [reader.relay, printed];
      return tryIt?.();
    });
  }

  // Each of the next two functions returns a function that handles a request.
  async function startFastApi() {
    const { backendUrl } = reader;
    await reader.terminal(commands.fastApi).serves(`${backendUrl}/api/token`);
    return (path, options) => fetch(`${backendUrl}${path}`, options);
  }

  // The route handlers of Next.js run in this process.
  async function buildRoutes() {
    const [outbase, outdir] = [join(reader.folder, 'web/src/app/api'), join(reader.folder, 'routes')];
    const entryPoints = readdirSync(outbase).map((name) => join(outbase, name, 'route.ts'));
    await build({ entryPoints, outbase, outdir, bundle: true, platform: 'node', format: 'esm', external: ['wrs-client'], outExtension: { '.js': '.mjs' } });
    // `next build` imports every route, without the variables of env.sh.
    await reader.run('unset RELAY_URL; for route in routes/*/route.mjs; do node $route; done');
    const variables = await reader.run('source env.sh; echo "$RELAY_URL $WRS_AUTH_TOKEN $WRS_JWT_SECRET"');
    [process.env.RELAY_URL, process.env.WRS_AUTH_TOKEN, process.env.WRS_JWT_SECRET] = variables.trim().split(' ');
    return async (path, options) => {
      const handlers = await import(pathToFileURL(join(outdir, /\/api\/(\w+)/.exec(path)[1], 'route.mjs')));
      return handlers[options.method](new globalThis.Request(`http://localhost${path}`, options));
    };
  }

  // Serves the page as it is now, and passes the requests for /api to the backend.
  async function startSite(t, startBackend) {
    const [script, backend] = await Promise.all([project.bundle(PAGE.replace('./web', `${reader.folder}/web`)), startBackend()]);
    const server = createServer(async (incoming, outgoing) => {
      const { url, method, headers } = incoming;
      if (url === '/app.js') return outgoing.setHeader('Content-Type', 'text/javascript').end(script);
      if (!url.startsWith('/api/')) return outgoing.setHeader('Content-Type', 'text/html').end('<div id="root"></div><script type="module" src="/app.js"></script>');
      const response = await backend(url, { method, headers, body: method === 'POST' ? await buffer(incoming) : undefined });
      return outgoing.writeHead(response.status).end(await response.text());
    }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    t.after(() => server.close());
    return `http://127.0.0.1:${server.address().port}`;
  }

  async function open(t, origin, user) {
    const page = await browser.newPage();
    const uncaught = [];
    page.setDefaultTimeout(PATIENCE_MS);
    page.on('pageerror', (error) => uncaught.push(error.stack));
    t.after(() => page.close().then(() => assert.deepEqual(uncaught, [])));
    await page.context().addCookies([{ name: 'user', value: user, url: origin }]);
    await page.goto(origin);
    return page;
  }

  const openAll = (t, origin, ...users) => Promise.all(users.map((user) => open(t, origin, user)));

  // A task that becomes a dead letter without its worker's help, as after a crash in the last attempt.
  async function reportCrash(reporter) {
    // These reports are outdated: one task waits for another attempt, and the other is gone.
    for (const isGone of [false, true]) {
      const { cursor } = await relay.publish('jobs:exports', { channel: 'stream:bob:retried' }, { delay: 3600 });
      if (isGone) await relay.cancel('jobs:exports', cursor);
      await relay.publish('jobs:failures', { queue: 'jobs:exports', cursor });
    }
    await relay.publish('jobs:exports', { channel: 'stream:bob:crashed' });
    const { data: [{ lease }] } = await relay.request('POST', '/channels/jobs:exports/leases', { wait: '30s' });
    await relay.request('POST', `/channels/jobs:exports/leases/${lease}/nack`, { dead: true });
    reader.terminal(`source env.sh; ${reporter}`);
    await soon(async () => (await relay.history('stream:bob:crashed')).map((event) => event.json()), [{ end: 'failed', error: 'The export has failed.' }]);
    const countReports = ({ data: queue }) => queue.ready + queue.delayed + queue.leased + queue.dead;
    await soon(() => relay.request('GET', '/channels/jobs:failures').then(countReports), 0);
    assert.equal((await relay.history('stream:bob:retried')).isClosed, false);
  }

  const BACKENDS = {
    FastAPI: { start: startFastApi, language: 'python', notify: 'python notify.py', reporter: 'python failures.py' },
    'Next.js': { start: buildRoutes, language: 'node', notify: 'node web/notify.mjs', reporter: 'node web/failures.mjs' },
  };
  for (const [name, backend] of Object.entries(BACKENDS)) {
    test(`build a chat with ${name}`, async (t) => {
      let [ada, bob] = [];
      await buildChat(t, async () => {
        [ada, bob] = await openAll(t, await startSite(t, backend.start), 'ada', 'bob');
        await shows(bob, /Online: (ada, bob|bob, ada)/);
        await ada.getByPlaceholder('Message').fill('good morning');
        await shows(bob, 'ada is typing');
        await ada.keyboard.press('Enter');
        await shows(bob, 'ada: good morning');
        await bob.getByText('ada is typing').waitFor({ state: 'detached' });
      });
      // The room, which already existed, now keeps its messages.
      await ada.reload();
      await submit(ada, 'Message', 'kept');
      await shows(ada, 'ada: kept');
      await reader.stopWrs();
      await reader.startWrs();
      await bob.reload();
      await shows(bob, 'ada: kept');
    });

    test(`stream an answer with ${name}`, async (t) => {
      await buildChat(t);
      await followStream(reader);
      const ada = await open(t, await startSite(t, backend.start), 'ada');
      await submit(ada, 'Ask something', 'Why?');
      await shows(ada, 'You asked: Why? Here is the answer, one word at a time. (done)');
      // This answer takes 100 seconds, unless it is stopped.
      await submit(ada, 'Ask something', `Start ${'and so on '.repeat(1666)}`);
      await shows(ada, /^You asked: Start and.*\(streaming\)/);
      await ada.reload();
      await ada.getByRole('button', { name: 'Stop' }).click();
      await shows(ada, /^You asked: Start and.*\(stopped\)/);
    });

    test(`run a job, and fail the stream of a crashed one, with ${name}`, async (t) => {
      await buildChat(t);
      await followJob(reader, async (workers) => {
        const bob = await open(t, await startSite(t, backend.start), 'bob');
        await bob.getByRole('button', { name: 'Export' }).click();
        await bob.locator('progress[value="0"]').waitFor();
        const worker = reader.terminal(workers[backend.language]);
        await shows(bob, 'Ready: export.csv');
        assert.equal(await bob.locator('progress').getAttribute('value'), '1');
        // Otherwise the worker would take the task that must crash.
        await soon(async () => (await relay.request('GET', '/channels/jobs:exports')).data.leased, 0);
        await worker.stop();
      });
      await reportCrash(backend.reporter);
    });

    test(`notify users with ${name}`, async (t) => {
      await buildChat(t);
      await followNotify(reader);
      // The notifications are sent while nobody is online. A second run, as after a crash, adds none.
      assert.equal(await reader.run(`source env.sh; ${backend.notify}; ${backend.notify}`), '');
      for (const channel of ['user:bob', 'news:all']) assert.equal((await relay.history(channel)).length, 1);
      const bob = await open(t, await startSite(t, backend.start), 'bob');
      for (const text of ['Grace has posted a photo.', 'Maintenance starts at noon.']) await shows(bob, text);
      // Notifications of another form must not blank the page.
      for (const text of ['Your order has shipped', 'null', '{"order":7}']) {
        await relay.publish('user:bob', text);
        await shows(bob, text);
      }
    });
  }

  async function runAuction(t, { worker, sell }) {
    const origin = await startSite(t, startFastApi);
    const [ada, bob] = await openAll(t, origin, 'ada', 'bob');
    async function bid(page, amount, outcome) {
      await page.getByPlaceholder('Amount').fill(String(amount));
      await page.keyboard.press('Enter');
      await page.keyboard.press('Enter');
      await soon(() => page.locator('output').textContent(), `Your bid of ${amount}: ${outcome}`);
    }
    const leaders = (page) => page.locator('ol li').allTextContents();

    reader.terminal(worker);
    await bid(ada, 5, 'not open');
    await reader.run(sell);
    await bob.getByText('The auction is open.').waitFor();
    // The timer is waiting, and does not block these.
    await bid(ada, 10, 'accepted');
    await bid(bob, 10, 'too low');
    await bid(bob, 20, 'accepted');
    await soon(() => leaders(ada), ['bob: 20', 'ada: 10']);
    // The worker would raise for this amount, and block the lot.
    const tooLarge = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: `{"amount":${2n ** 64n}}` };
    assert.equal((await fetch(`${origin}/api/lots/lamp/bids`, tooLarge)).status, 422);
    // It would also raise for a channel whose name is too long. The cookie has the escapes of Python's `http.cookies`.
    for (const [user, status] of [['"jos\\351"', 200], ['a'.repeat(196), 403]]) {
      const request = { method: 'POST', headers: { 'Content-Type': 'application/json', Cookie: `user=${user}` }, body: '{"amount":15}' };
      assert.equal((await fetch(`${origin}/api/lots/lamp/bids`, request)).status, status, user);
    }
    await soon(async () => (await relay.history('user:jos!C3!A9').catch(() => [])).map((event) => event.json().text), ['Your bid of 15: too low']);
    // Like a restart, this causes a gap, which clears the page's messages.
    await relay.deleteChannel('user:bob');
    await bob.getByText('The auction has ended.').waitFor();
    assert.equal(await bob.locator('output').textContent(), 'Your bid of 20: accepted');
    assert.equal((await relay.history('user:ada')).length, 2, 'a second Enter adds no bid');
    await bid(ada, 30, 'not open');
    await ada.reload();
    await soon(() => leaders(ada), ['bob: 20', 'ada: 10']);
  }

  test('let users add tasks: bids get their results, and a user\'s own token can add a task but not take any', async (t) => {
    await buildChat(t);
    await followTasks(reader, (printed) => runAuction(t, printed));
    const { data: [{ user, data }] } = await relay.request('GET', '/channels/questions:all/tasks?state=ready');
    assert.deepEqual([user, data], ['ada', 'Does the lamp work?']);
    const bob = new Relay(reader.url, await reader.jwt('bob'));
    await assert.rejects(bob.request('POST', '/channels/questions:all/leases'), { status: 403 });
    await assert.rejects(bob.publish('jobs:auction', {}, { group: 'lamp', delay: 3600 }), { status: 403 });
  });

  test('let users add tasks: a bid postpones the end, even if it waits for a worker and runs twice', async (t) => {
    await buildChat(t);
    const worker = await followTasks(reader);
    const queue = 'jobs:auction';
    const messages = [{ data: { seconds: 2 }, name: 'start' }, { data: { amount: 7 }, name: 'bid', user: 'ada' }];
    const { data: [, { cursor }] } = await relay.request('POST', '/messages', { messages: messages.map((task) => ({ ...task, channels: [queue], group: 'vase' })) });
    const { time } = await relay.task(queue, cursor);
    await soon(() => Date.now() > time + 2000, true);
    // This bid is in time only because the first one postpones the end.
    await relay.publish(queue, { amount: 8 }, { name: 'bid', group: 'vase', user: 'bob' });
    // This worker crashes after it has handled the first bid, and before its ack. A short lease brings the task back soon.
    reader.write('crashing.py', `import os, wrs_client
work = wrs_client.Relay.work
def crash_after_bid(relay, queue, handler):
    work(relay, queue, lambda task: [handler(task), task.name == "bid" and os._exit(0)], lease=2)
wrs_client.Relay.work = crash_after_bid
import auction`);
    await reader.run('source env.sh; python crashing.py');
    // Without its channel, wrs has forgotten the key of the first result.
    await relay.deleteChannel('user:ada');
    reader.terminal(worker);
    await soon(async () => (await relay.history('lot:vase')).at(-1).json(), { leaders: [['bob', 8], ['ada', 7]], hasEnded: true });
    assert.deepEqual((await relay.history('user:ada')).map((event) => event.json()), [{ bid: cursor, text: 'Your bid of 7: accepted' }]);
  });

  test('let users add tasks: a timer is due at the deadline, and never blocks its lot', async (t) => {
    await buildChat(t);
    const worker = await followTasks(reader);
    const queue = 'jobs:auction';
    // This task is left over from a lot that the database no longer has.
    await relay.publish(queue, { lot: 'house', ends: 1 }, { name: 'end', group: 'house' });
    const add = async (data, options) => relay.task(queue, (await relay.publish(queue, data, options)).cursor);
    const house = await add({ seconds: 40 * 86_400 }, { name: 'start', group: 'house' });
    await add({ seconds: 9 }, { name: 'start', group: 'clock' });
    const bid = await add({ amount: 1 }, { name: 'bid', group: 'clock', user: 'ada' });
    reader.terminal(worker);
    // The bid has moved its lot's timer, and has not added a second one.
    const timers = async () => (await relay.request('GET', `/channels/${queue}/tasks?state=delayed`)).data.map(({ group, due }) => [group, due]).sort();
    await soon(timers, [['timer:clock', bid.time + 10_000], ['timer:house', house.time + 40 * 86_400_000]]);
    assert.equal((await relay.request('GET', `/channels/${queue}`)).data.blocked, 0);
  });

  test('build a chat with Django', (t) => buildChat(t, async () => {
    const unattended = commands.django.replace('--username ada', '$& --noinput --email ada@example.com');
    const output = await reader.run(unattended.replace('runserver', `shell -c '${DJANGO_REQUESTS}'`));
    const [, token] = /result: (\S+)/.exec(output);
    assert.equal((await new Relay(reader.url, token).history('stream:2:42')).length, 0);
  }));

  test('have a chat that names a typist with two tabs once, and keeps a refused message', async (t) => {
    await buildChat(t);
    const tabs = await openAll(t, await startSite(t, buildRoutes), 'ada', 'ada', 'bob');
    for (const tab of tabs) await tab.getByPlaceholder('Message').fill('hello');
    await soon(() => Promise.all(tabs.map((tab) => tab.getByText('is typing').allTextContents())), [['bob is typing'], ['bob is typing'], ['ada is typing']]);
    // Each of these characters has three bytes, so the text exceeds the room's `maxMessageSize`.
    const [field, text] = [tabs[0].getByPlaceholder('Message'), '€'.repeat(30_000)];
    await field.fill(text);
    await Promise.all([tabs[0].waitForEvent('dialog').then((dialog) => dialog.dismiss()), field.press('Enter')]);
    await soon(async () => (await field.inputValue()).length, text.length);
  });

  test('test the backend of the answer', async (t) => {
    await buildChat(t);
    await followStream(reader);
    await reader.follow('testing', async (guide) => {
      await guide.save('test_answers.py');
      assert.match(await reader.run('pytest'), /3 passed/);
      // tests/interop/test_outbox_packages.py runs this sample, because it has PostgreSQL.
      await guide.save('test_orders.py');
      // This is the alternative for Node.js. tests/interop/test_npm_package.py runs it, because it has Jest.
      await guide.next(/beforeAll/);
    });
  });

  test('can all be followed in one directory, and have the right types', async (t) => {
    await buildChat(t);
    for (const follow of [followStream, followJob, followTasks, followNotify]) await follow(reader);
    await reader.run(`source env.sh; python -c 'import main'; ${ROOT}clients/js/node_modules/.bin/tsc -p web`);
  });
});
