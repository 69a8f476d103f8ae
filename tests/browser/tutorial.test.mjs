// Follows docs/tutorial.md in each language from an empty directory, checks every "Try it" in Chromium, and compares the result with examples/shop.

import assert from 'node:assert/strict';
import { copyFileSync, globSync, mkdtempSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { ROOT, createProject } from './installed.mjs';
import { freePort } from './ports.mjs';
import { startPostgres } from './postgres.mjs';
import { FILE, Reader } from './reader.mjs';
import { section, snippets } from './snippets.mjs';
import { PATIENCE_MS } from './users.mjs';

const EXAMPLE = join(ROOT, 'examples/shop');
const WORDS_MAX = 5000;

// `other` matches the first line of a block, or the name of a file, that belongs to the other language.
const LANGUAGES = {
  'Node.js': { other: /^.*(With Python|\.py)(\n|$)/, passed: /pass 1\n.* fail 0\n/ },
  Python: { other: /^.*(With Node\.js|\.mjs)(\n|$)/, passed: /1 passed/ },
};

const soon = (read, wanted) => eventually(read, wanted, 2 * PATIENCE_MS);
const shows = (page, orders) => soon(async () => (await page.locator('#orders li').allTextContents()).map((text) => text.replace(/ (Cancel)?$/, '')), orders);
const select = (page, name) => page.getByRole('button', { name }).click();

async function alertAfter(page, action) {
  const read = (dialog) => dialog.dismiss().then(() => dialog.message());
  return (await Promise.all([page.waitForEvent('dialog').then(read), action()]))[0];
}

const isAddition = (line) => FILE.exec(`${line}\n`)?.[1];

test('the tutorial is short, and examples/shop has no file beyond it', () => {
  assert.ok(section('docs/tutorial.md').split(/\s+/).length <= WORDS_MAX);
  const named = snippets('docs/tutorial.md').flatMap(({ text }) => FILE.exec(text)?.[2] ?? []);
  assert.deepEqual(globSync('**/*.*', { cwd: EXAMPLE, exclude: ['**/*.pyc'] }).sort(), [...new Set(named)].sort());
});

describe('the tutorial', { skip: withoutChromium }, () => {
  let project;
  let browser;
  let postgres;
  // These belong to the running test.
  let reader;
  let backend;
  let worker;

  before(async () => {
    project = createProject(['cookie-session', 'express', 'pg']);
    [browser, postgres] = [await startBrowser(), await startPostgres()];
  });
  after(async () => {
    await Promise.all([browser?.close(), postgres?.stop()]);
    project?.remove();
  });

  const run = (commands) => reader.run(`source env.sh\n${commands}`);
  const count = async (command) => (await run(`${command.trim()} 2>/dev/null`)).split('\n').filter(Boolean).length;

  // A terminal whose program the reader stops with Ctrl-C, and starts again with the same command.
  function program(command, url) {
    let running;
    return {
      output: () => running.output,
      stop: () => running?.stop('SIGINT'),
      async restart() {
        await this.stop();
        running = reader.terminal(`source env.sh\n${command}`);
        if (url) await running.serves(url);
      },
    };
  }

  async function logIn(t, name) {
    const page = await browser.newPage();
    const uncaught = [];
    page.setDefaultTimeout(2 * PATIENCE_MS);
    page.on('pageerror', (error) => uncaught.push(error.stack));
    t.after(() => page.close().then(() => assert.deepEqual(uncaught, [])));
    await page.goto(reader.backendUrl);
    await page.getByPlaceholder('Name').fill(name);
    await select(page, 'Log in');
    await page.getByText(`Connected as ${name}`).waitFor();
    return page;
  }

  // Returns the server.
  async function setUp(guide) {
    // The reader's folder has only the stand-ins for the installed packages so far.
    await reader.run(`cd ..\n${(await guide.next(/wrs init/)).replace(/(?<=(init|cd) )shop/g, basename(reader.folder))}`);
    await reader.run(await guide.next(/CREATE DATABASE/));
    const lines = await guide.next(/outbox-file/);
    reader.edit('wrs.toml', (text) => lines + text);
    const server = program(await guide.next(/^wrs --config/), `${reader.url}/readyz`);
    await server.restart();
    const [insert, , history] = (await guide.next(/'hello'\)"\nsleep \d+\nwrs history.*\n$/)).split('\n');
    await run(insert);
    await soon(() => run(`${history} || true`), 'hello\n');
    return server;
  }

  async function placeAndCancel(t, guide, ada) {
    const update = () => backend.restart().then(() => ada.reload());
    const insert = await guide.next(/'gift'/);
    await update();
    // The page has loaded its empty list, so only the message can bring the order.
    await Promise.all([ada.waitForResponse(/\/api\/orders$/), ada.reload()]);
    await run(insert);
    await shows(ada, ['#1 gift: paid']);

    const lists = (await guide.next(/tasks list/)).trim().split('\n');
    await update();
    await select(ada, 'Order tea');
    await shows(ada, ['#1 gift: paid', '#2 tea: unpaid']);
    await soon(() => Promise.all(lists.map(count)), [1, 1]);

    worker = program(await guide.next(/worker\./));
    await update();
    const jose = await logIn(t, 'josé');
    const { token } = await (await jose.request.get(`${reader.backendUrl}/api/token`)).json();
    assert.equal((await fetch(`${reader.url}/channels/user:ada/messages?token=${token}`)).status, 403);
    assert.deepEqual(await (await jose.request.get(`${reader.backendUrl}/api/orders`)).json(), []);
    assert.equal((await jose.request.post(`${reader.backendUrl}/api/orders/2/cancel`)).status(), 409);
    for (const id of ['abc', '1.5', '2147483648', '99999999999']) {
      // In Flask, the route for static files matches any path, but only for GET.
      assert.match(String((await jose.request.post(`${reader.backendUrl}/api/orders/${id}/cancel`)).status()), /^40[45]$/, id);
    }
    // A browser would follow this with a GET, which succeeds.
    const redirect = { status: 302, headers: { location: '/api/token' } };
    await jose.route('**/api/orders', (route) => route.request().method() === 'POST' ? route.fulfill(redirect) : route.continue());
    assert.equal(await alertAfter(jose, () => select(jose, 'Order tea')), 'Failed to fetch');
    await select(jose, 'Log out');
    await jose.getByPlaceholder('Name').waitFor();
    assert.equal((await jose.request.get(`${reader.backendUrl}/api/orders`)).status(), 401);
    await shows(ada, ['#1 gift: paid', '#2 tea: unpaid']);
    const outdated = await ada.evaluateHandle(() => document.querySelector('#orders button'));
    await select(ada, 'Cancel');
    await shows(ada, ['#1 gift: paid', '#2 tea: cancelled']);
    assert.match(await alertAfter(ada, () => outdated.evaluate((button) => button.click())), /already paid, cancelled or expired/);
    await soon(() => Promise.all(lists.map(count)), [0, 0]);
    return lists;
  }

  async function charge(guide, ada, lists) {
    const earlier = ['#1 gift: paid', '#2 tea: cancelled', '#3 tea: paid'];
    await worker.restart();
    await soon(() => worker.output().includes('The worker has started.') || worker.output(), true);
    await select(ada, 'Order tea');
    await shows(ada, earlier);
    await soon(() => count(lists[1]), 0);
    await select(ada, 'Order piano');
    await soon(() => /Charged for order-3[^]*The provider does not respond/.test(worker.output()) || worker.output(), true);
    await shows(ada, [...earlier, '#4 piano: unpaid']);
    await soon(() => count(lists[1]), 1);
    await run(await guide.next(/tasks run/));
    await shows(ada, [...earlier, '#4 piano: expired']);
    return [...earlier, '#4 piano: expired'];
  }

  async function moveToThreeNodes(guide, ada, server, { lists, earlier }) {
    await select(ada, 'Order piano');
    await soon(() => count(lists[1]), 1);
    for (const running of [worker, backend, server]) await running.stop();
    const lines = await guide.next(/seeds/);
    reader.edit('wrs.toml', (text) => lines + text);
    const start = await guide.next(/can-stop/);
    const nodes = reader.terminal(`source env.sh\n${start}echo "first=$first second=$second third=$third;"; wait`);
    const variables = () => /^first=.*;/m.exec(nodes.output)?.[0];
    await soon(() => Boolean(variables()) || nodes.output, true);
    const crash = await guide.next(/kill -9/);
    await Promise.all([backend.restart(), worker.restart()]);
    await ada.reload();
    await ada.getByText('Connected as ada').waitFor();
    await run(variables() + crash);
    await select(ada, 'Order tea');
    await shows(ada, [...earlier, '#5 piano: unpaid', '#6 tea: paid']);
    const list = await guide.next(/tasks list/);
    await soon(async () => (await run(list)).match(/piano|tea/g), ['piano']);
    await run(variables() + await guide.next(/kill \$second/));
    await soon(() => nodes.code(), 0);

    reader.terminal(`source env.sh\n${start.replace(/^(until|.*openssl) .*\n/gm, '')}wait`);
    await soon(async () => (await run(`${list.trim()} || true`)).match(/piano|tea\b/g), ['piano']);
    const unversioned = 'data data-2 data-3 env.sh secrets/session';
    assert.equal(await run(`git init --quiet && git check-ignore ${unversioned} | xargs`), `${unversioned}\n`);
  }

  for (const [name, { other, passed }] of Object.entries(LANGUAGES)) {
    test(`builds the shop in ${name}`, async (t) => {
      const created = new Reader(mkdtempSync(join(project.folder, 'shop-')));
      reader = created;
      t.after(async () => {
        await created.close();
        await run('for name in shop shop_test; do psql "$POSTGRES/postgres" -c "DROP DATABASE IF EXISTS $name WITH (FORCE)"; done');
      });
      await reader.prepare('flask psycopg pytest');
      for (const file of globSync(`${project.folder}/*.tgz`)) copyFileSync(file, join(reader.folder, basename(file)));
      const ports = { 5432: postgres.port, 8000: reader.backendPort, 8080: reader.port };
      for (const port of [8081, 8082, 4000, 4001, 4002]) ports[port] = await freePort();
      reader.adapt = (code) => code.replace(/\b\d{4}\b/g, (port) => ports[port] ?? port);

      await reader.follow('tutorial', async (guide) => {
        const server = await setUp(guide);
        backend = program(await guide.next(/shop\.mjs|flask/), reader.backendUrl);
        await backend.restart();
        const ada = await logIn(t, 'ada');
        const lists = await placeAndCancel(t, guide, ada);
        const earlier = await charge(guide, ada, lists);
        // Without this variable, `node --test` runs its files, and does not take itself for a part of this test.
        assert.match(await run(`unset NODE_TEST_CONTEXT\n${await guide.next(/shop_test/)}`), passed);
        await moveToThreeNodes(guide, ada, server, { lists, earlier });
      }, (code) => !other.test(code) && !/^# With .*\n$/.test(code));

      for (const file of globSync('**/*.*', { cwd: EXAMPLE }).filter((path) => !other.test(path) && !path.endsWith('.pyc'))) {
        const written = reader.read(file).split('\n').filter((line) => !isAddition(line)).join('\n');
        assert.equal(written, reader.local(readFileSync(join(EXAMPLE, file), 'utf8')), `examples/shop/${file} differs from the tutorial`);
      }
    });
  }
});
