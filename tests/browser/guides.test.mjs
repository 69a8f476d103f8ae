// Builds the project of the manual's guides from their code blocks, and uses it in Chromium. Only ports and the samples' pauses are replaced.
// esbuild stands in for Vite and Next.js, whose route handlers are plain functions.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join, resolve } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { after, before, describe, test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { build } from 'esbuild';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { TSCONFIG, blocks, editConfiguration, writeFiles } from './guides.mjs';
import { ROOT, createProject } from './installed.mjs';
import { BINARY } from './node_of_wrs.mjs';
import { freePort } from './ports.mjs';
import { PATIENCE_MS } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const command = (page, pattern) => blocks(page, /sh/).find((text) => pattern.test(text));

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
  const terminals = [];
  let project;
  let browser;
  let relayPort;
  let relay;
  let script;

  function terminal(commands) {
    const inherited = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('WRS_')));
    const env = { ...inherited, PATH: `${project.folder}/bin:${process.env.PATH}`, WRS_BIN: resolve(BINARY), WRS_API_PORT: relayPort, WRS_NODE_PORT: '0' };
    const child = spawn('bash', ['--norc', '-ec', commands], { cwd: project.folder, env, detached: true, stdio: ['ignore', 'pipe', 'pipe'] });
    const closed = once(child, 'close');
    const running = {
      output: '',
      code: () => child.exitCode,
      async stop() {
        try { process.kill(-child.pid, 'SIGKILL'); } catch { /* All have ended. */ }
        await closed;
      },
    };
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => { running.output += chunk; });
    terminals.push(running);
    return running;
  }

  async function run(commands) {
    const running = terminal(commands);
    await eventually(() => running.code() !== null || running.output, true, 4 * PATIENCE_MS);
    await running.stop();
    assert.equal(running.code(), 0, running.output);
    return running.output;
  }

  before(async () => {
    project = createProject();
    relayPort = String(await freePort());
    const url = `http://127.0.0.1:${relayPort}`;
    const bin = join(project.folder, 'bin');
    mkdirSync(bin);
    symlinkSync(resolve(BINARY), join(bin, 'wrs'));
    // `python` has the package of this checkout, so the virtual environment of the guides can be empty.
    writeFileSync(join(bin, 'python'), `#!/bin/sh\nexec "${ROOT}examples/run-python" 'django fastapi pytest uvicorn' "$@"\n`, { mode: 0o755 });
    await run('mkdir -p .venv/bin; touch .venv/bin/activate; wrs init; python -m django startproject mysite .');
    writeFiles(project.folder, (name, text) => text.replaceAll('http://127.0.0.1:8080', url).replace('sleep(0.3)', 'sleep(0.02)').replace('sleep(300', 'sleep(20'));
    project.write('web/tsconfig.json', JSON.stringify(TSCONFIG));
    editConfiguration(project.folder);
    terminal('wrs --config wrs.toml');
    await soon(() => fetch(`${url}/readyz`).then(({ status }) => status, String), 200);
    await run(command('guide-job', /update/));

    // The route handlers of Next.js run in this process.
    const variables = await run('source env.sh; echo "$RELAY_URL $WRS_AUTH_TOKEN $WRS_JWT_SECRET"');
    [process.env.RELAY_URL, process.env.WRS_AUTH_TOKEN, process.env.WRS_JWT_SECRET] = variables.trim().split(' ');
    relay = new Relay(url, process.env.WRS_AUTH_TOKEN);
    [script, browser] = await Promise.all([project.bundle(PAGE), startBrowser()]);
  });
  after(async () => {
    await Promise.all([browser?.close(), ...terminals.map((running) => running.stop())]);
    project?.remove();
  });

  // Serves the page, and passes the requests for /api to `backend`.
  async function startSite(t, backend) {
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

  async function useEveryGuide(t, origin, worker, notify) {
    await relay.request('DELETE', '/reset');
    const shows = (page, text) => page.getByText(text).waitFor();
    const submit = (page, field, text) => page.getByPlaceholder(field).fill(text).then(() => page.keyboard.press('Enter'));
    // The notifications are sent while nobody is online. A second run, as after a crash, adds none.
    assert.equal(await run(`source env.sh; ${notify}; ${notify}`), '');
    for (const channel of ['user:bob', 'news:all']) assert.equal((await relay.history(channel)).length, 1);
    const [ada, bob] = await Promise.all([open(t, origin, 'ada'), open(t, origin, 'bob')]);
    for (const text of ['Grace has posted a photo.', 'Maintenance starts at noon.', /Online: (ada, bob|bob, ada)/]) await shows(bob, text);
    // Notifications of another form must not blank the page.
    for (const text of ['Your order has shipped', 'null', '{"order":7}']) {
      await relay.publish('user:bob', text);
      await shows(bob, text);
    }

    await ada.getByPlaceholder('Message').fill('hello');
    await shows(bob, 'ada is typing');
    await ada.keyboard.press('Enter');
    await shows(bob, 'ada: hello');
    await bob.getByText('ada is typing').waitFor({ state: 'detached' });

    await submit(ada, 'Ask something', 'Why?');
    await shows(ada, 'You asked: Why? Here is the answer, one word at a time. (done)');
    // This answer takes 100 seconds, unless it is stopped.
    await submit(ada, 'Ask something', `Start ${'and so on '.repeat(1666)}`);
    await shows(ada, /^You asked: Start and.*\(streaming\)/);
    await ada.reload();
    await ada.getByRole('button', { name: 'Stop' }).click();
    await shows(ada, /^You asked: Start and.*\(stopped\)/);

    await bob.getByRole('button', { name: 'Export' }).click();
    await bob.locator('progress[value="0"]').waitFor();
    t.after(terminal(command('guide-job', worker)).stop);
    await shows(bob, 'Ready: export.csv');
    assert.equal(await bob.locator('progress').getAttribute('value'), '1');
  }

  // A task that becomes a dead letter without its worker's help, as after a crash in the last attempt.
  async function reportCrash(t, reporter) {
    await relay.request('DELETE', '/reset');
    // These reports are outdated: one task waits for another attempt, and the other is gone.
    for (const isGone of [false, true]) {
      const { cursor } = await relay.publish('jobs:exports', { channel: 'stream:bob:retried' }, { delay: 3600 });
      if (isGone) await relay.cancel('jobs:exports', cursor);
      await relay.publish('jobs:failures', { queue: 'jobs:exports', cursor });
    }
    await relay.publish('jobs:exports', { channel: 'stream:bob:crashed' });
    const { data: [{ lease }] } = await relay.request('POST', '/channels/jobs:exports/leases', { wait: '30s' });
    await relay.request('POST', `/channels/jobs:exports/leases/${lease}/nack`, { dead: true });
    t.after(terminal(`source env.sh; ${reporter}`).stop);
    await soon(async () => (await relay.history('stream:bob:crashed')).map((event) => event.json()), [{ end: 'failed', error: 'The export has failed.' }]);
    const countReports = ({ data: queue }) => queue.ready + queue.delayed + queue.leased + queue.dead;
    await soon(() => relay.request('GET', '/channels/jobs:failures').then(countReports), 0);
    assert.equal((await relay.history('stream:bob:retried')).isClosed, false);
  }

  test('fail the stream of a crashed job in Python', (t) => reportCrash(t, 'python failures.py'));

  test('fail the stream of a crashed job in Node.js', (t) => reportCrash(t, 'node web/failures.mjs'));

  // Returns the origin of a site with the FastAPI backend.
  async function startFastApi(t) {
    const port = await freePort();
    const backend = terminal(`source env.sh; python -m uvicorn main:app --port ${port}`);
    t.after(backend.stop);
    await soon(() => backend.output.includes('Uvicorn running') || backend.output, true);
    return startSite(t, (path, options) => fetch(`http://127.0.0.1:${port}${path}`, options));
  }

  test('work with FastAPI', async (t) => useEveryGuide(t, await startFastApi(t), /worker\.py/, 'python notify.py'));

  const startAuctioneer = (t) => t.after(terminal(command('guide-tasks', /auction\.py/)).stop);

  test('let users add tasks: bids get their results, and the auction ends', async (t) => {
    await relay.request('DELETE', '/reset');
    const origin = await startFastApi(t);
    const [ada, bob] = await Promise.all([open(t, origin, 'ada'), open(t, origin, 'bob')]);
    async function bid(page, amount, outcome) {
      await page.getByPlaceholder('Amount').fill(String(amount));
      await page.keyboard.press('Enter');
      await page.keyboard.press('Enter');
      await soon(() => page.locator('output').textContent(), `Your bid of ${amount}: ${outcome}`);
    }
    const leaders = (page) => page.locator('ol li').allTextContents();

    startAuctioneer(t);
    await bid(ada, 5, 'not open');
    await run(command('guide-tasks', /sell\.py/));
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
  });

  test('let users add tasks: a bid postpones the end, even if it waits for a worker and runs twice', async (t) => {
    await relay.request('DELETE', '/reset');
    const queue = 'jobs:auction';
    const messages = [{ data: { seconds: 2 }, name: 'start' }, { data: { amount: 7 }, name: 'bid', user: 'ada' }];
    const { data: [, { cursor }] } = await relay.request('POST', '/messages', { messages: messages.map((task) => ({ ...task, channels: [queue], group: 'vase' })) });
    const { time } = await relay.task(queue, cursor);
    await soon(() => Date.now() > time + 2000, true);
    // This bid is in time only because the first one postpones the end.
    await relay.publish(queue, { amount: 8 }, { name: 'bid', group: 'vase', user: 'bob' });
    // This worker crashes after it has handled the first bid, and before its ack. A short lease brings the task back soon.
    project.write('crashing.py', `import os, wrs_client
work = wrs_client.Relay.work
def crash_after_bid(relay, queue, handler):
    work(relay, queue, lambda task: [handler(task), task.name == "bid" and os._exit(0)], lease=2)
wrs_client.Relay.work = crash_after_bid
import auction`);
    await run('source env.sh; python crashing.py');
    // Without its channel, wrs has forgotten the key of the first result.
    await relay.deleteChannel('user:ada');
    startAuctioneer(t);
    await soon(async () => (await relay.history('lot:vase')).at(-1).json(), { leaders: [['bob', 8], ['ada', 7]], hasEnded: true });
    assert.deepEqual((await relay.history('user:ada')).map((event) => event.json()), [{ bid: cursor, text: 'Your bid of 7: accepted' }]);
  });

  test('let users add tasks: a timer is due at the deadline, and never blocks its lot', async (t) => {
    await relay.request('DELETE', '/reset');
    const queue = 'jobs:auction';
    // This task is left over from a lot that the database no longer has.
    await relay.publish(queue, { lot: 'house', ends: 1 }, { name: 'end', group: 'house' });
    const add = async (data, options) => relay.task(queue, (await relay.publish(queue, data, options)).cursor);
    const house = await add({ seconds: 40 * 86_400 }, { name: 'start', group: 'house' });
    await add({ seconds: 9 }, { name: 'start', group: 'clock' });
    const bid = await add({ amount: 1 }, { name: 'bid', group: 'clock', user: 'ada' });
    startAuctioneer(t);
    // The bid has moved its lot's timer, and has not added a second one.
    const timers = async () => (await relay.request('GET', `/channels/${queue}/tasks?state=delayed`)).data.map(({ group, due }) => [group, due]).sort();
    await soon(timers, [['timer:clock', bid.time + 10_000], ['timer:house', house.time + 40 * 86_400_000]]);
    assert.equal((await relay.request('GET', `/channels/${queue}`)).data.blocked, 0);
  });

  test('let users add tasks: with their own token, but not take any', async () => {
    await run(command('guide-tasks', /questions:all/).replace('8080', relayPort));
    const { data: [{ user, data }] } = await relay.request('GET', '/channels/questions:all/tasks?state=ready');
    assert.deepEqual([user, data], ['ada', 'Does the lamp work?']);
    const bob = new Relay(process.env.RELAY_URL, (await run('wrs --config wrs.toml jwt bob')).trim());
    await assert.rejects(bob.request('POST', '/channels/questions:all/leases'), { status: 403 });
    await assert.rejects(bob.publish('jobs:auction', {}, { group: 'lamp', delay: 3600 }), { status: 403 });
  });

  // Returns a backend with these route handlers of Next.js.
  async function buildRoutes(...names) {
    const outbase = join(project.folder, 'web/src/app/api');
    const outdir = join(project.folder, 'routes');
    const entryPoints = names.map((name) => join(outbase, name, 'route.ts'));
    await build({ entryPoints, outbase, outdir, bundle: true, platform: 'node', format: 'esm', external: ['wrs-client'], outExtension: { '.js': '.mjs' } });
    // `next build` imports every route, without the variables of env.sh.
    await run(`unset RELAY_URL; for name in ${names.join(' ')}; do node routes/$name/route.mjs; done`);
    return async (path, options) => {
      const handlers = await import(pathToFileURL(join(outdir, /\/api\/(\w+)/.exec(path)[1], 'route.mjs')));
      return handlers[options.method](new globalThis.Request(`http://localhost${path}`, options));
    };
  }

  test('work with the route handlers of Next.js', async (t) => {
    const origin = await startSite(t, await buildRoutes('token', 'answers', 'exports'));
    await useEveryGuide(t, origin, /worker\.mjs/, 'node web/notify.mjs');
  });

  test('work with Django', async () => {
    const output = await run(`source env.sh; python manage.py migrate; python manage.py shell -c '${DJANGO_REQUESTS}'`);
    const [, token] = /result: (\S+)/.exec(output);
    assert.equal((await new Relay(process.env.RELAY_URL, token).history('stream:1:42')).length, 0);
  });

  test('have a chat that names a typist with two tabs once, and keeps a refused message', async (t) => {
    const origin = await startSite(t, await buildRoutes('token'));
    const tabs = await Promise.all(['ada', 'ada', 'bob'].map((user) => open(t, origin, user)));
    for (const tab of tabs) await tab.getByPlaceholder('Message').fill('hello');
    await soon(() => Promise.all(tabs.map((tab) => tab.getByText('is typing').allTextContents())), [['bob is typing'], ['bob is typing'], ['ada is typing']]);
    // Each of these characters has three bytes, so the text exceeds the room's `maxMessageSize`.
    const [field, text] = [tabs[0].getByPlaceholder('Message'), '€'.repeat(30_000)];
    await field.fill(text);
    await Promise.all([tabs[0].waitForEvent('dialog').then((dialog) => dialog.dismiss()), field.press('Enter')]);
    await soon(async () => (await field.inputValue()).length, text.length);
  });

  test('have the right types', () => run(`${ROOT}clients/js/node_modules/.bin/tsc -p web`));

  test('have tests that pass', async () => assert.match(await run('python -m pytest'), /3 passed/));
});
