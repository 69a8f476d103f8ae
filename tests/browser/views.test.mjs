// Follows examples/live-data, and runs the Vue and Svelte samples of the manual.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { compile as compileSvelte } from 'svelte/compiler';
import { compileScript, parse as parseVue } from 'vue/compiler-sfc';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { ROOT, createProject } from './installed.mjs';
import { FILE, Reader } from './reader.mjs';
import { snippets } from './snippets.mjs';
import { PATIENCE_MS, startSite } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const MANUAL_URL = 'http://127.0.0.1:8080';

// The samples of views.md, by the name of their file.
const SAMPLES = Object.fromEntries(snippets('docs/views.md').filter(({ text }) => FILE.test(text)).map(({ text }) => [FILE.exec(text)[2], text]));

describe('the samples of views', { skip: withoutChromium }, () => {
  let project;
  let browser;
  // The pages and the backend reach wrs through separate proxies, so that each path can fail.
  let pageGate;
  let backendGate;
  let reader;
  let origin;
  let variables;

  before(async () => {
    project = createProject();
    reader = new Reader(project.folder);
    await reader.followQuickStart();
    origin = reader.backendUrl;
    [pageGate, backendGate, browser] = await Promise.all([openGate({ origin: reader.url }), openGate({ origin: reader.url }), startBrowser()]);
    reader.adapt = (code) => code.replace(MANUAL_URL, code.includes('RELAY_URL=') ? backendGate.origin : pageGate.origin);
    reader.write('client.js', reader.local(SAMPLES['client.js']));
    for (const name of ['vue', 'svelte']) symlinkSync(join(ROOT, 'tests/browser/node_modules', name), join(project.folder, 'node_modules', name));
  });
  after(async () => {
    await Promise.all([browser?.close(), pageGate?.close(), backendGate?.close(), reader?.close()]);
    project?.remove();
  });

  async function open(t, url, context) {
    const owner = context ?? await browser.newContext();
    const page = await owner.newPage();
    const problems = [];
    page.setDefaultTimeout(PATIENCE_MS);
    page.on('pageerror', (error) => problems.push(error.stack));
    page.on('dialog', (dialog) => problems.push(dialog.message()) && dialog.dismiss());
    page.on('console', (message) => message.type() === 'warning' && /\[(Vue warn|svelte)\]/.test(message.text()) && problems.push(message.text()));
    t.after(() => owner.close().then(() => assert.deepEqual(problems, [])));
    await page.goto(url);
    return page;
  }

  // This must not block, because the proxies run in this process.
  const republish = async () => (await once(spawn('bash', ['-ec', `${variables}; php republish.php`], { cwd: project.folder, stdio: 'ignore' }), 'exit'))[0];
  const rowsOf = async (page) => (await page.locator('li').allTextContents()).map((text) => text.replace(' WinDelete', '')).sort();
  const shows = (page, rows, status = 'Up to date') => soon(async () => [await rowsOf(page), await page.textContent('p')], [rows, status]);
  const press = (page, deal, name) => page.locator('li', { hasText: deal }).getByRole('button', { name }).click();
  async function add(page, deal) {
    await page.getByPlaceholder('New deal').fill(deal);
    await page.keyboard.press('Enter');
    await soon(() => page.inputValue('input'), '');
  }

  async function useDashboard(t) {
    const [ada, bob, eve] = await Promise.all(['ada', 'bob', 'eve'].map((user) => open(t, `${origin}/?user=${user}`)));
    for (const page of [ada, bob, eve]) await shows(page, []);
    let loads = 0;
    bob.on('request', (request) => { if (request.method() === 'GET' && request.url().endsWith('/deals')) loads += 1; });
    await add(ada, 'Rockets');
    await shows(bob, ['Rockets: open']);
    await press(bob, 'Rockets', 'Win');
    await shows(ada, ['Rockets: won']);
    await press(ada, 'Rockets', 'Delete');
    for (const page of [ada, bob, eve]) await shows(page, []);
    return { ada, bob, eve, loads };
  }

  async function reloadForEachMessage(t) {
    const { eve, loads } = await useDashboard(t);
    assert.ok(loads >= 2, `${loads} loads`);
    const token = await eve.evaluate(async () => (await fetch('api.php/token')).json());
    assert.equal((await fetch(`${pageGate.origin}/channels/tenant:acme:deals/messages?token=${token}`)).status, 403);
  }

  async function applyVersions(t) {
    const { ada, bob, loads } = await useDashboard(t);
    assert.equal(loads, 0);

    backendGate.isDown = true;
    await add(ada, 'Anvils');
    await shows(ada, ['Anvils: open']);
    assert.deepEqual([await republish(), await rowsOf(bob)], [1, []]);
    backendGate.isDown = false;
    assert.equal(await republish(), 0);
    await shows(bob, ['Anvils: open']);

    await reader.stopWrs('SIGKILL');
    await press(ada, 'Anvils', 'Win');
    await shows(ada, ['Anvils: won'], 'Updating');
    await shows(bob, ['Anvils: open'], 'Updating');
    await reader.startWrs();
    for (const page of [ada, bob]) await page.evaluate(() => dispatchEvent(new Event('online')));
    await shows(bob, ['Anvils: won']);

    const otherTab = await open(t, `${origin}/?user=ada`, ada.context());
    await shows(otherTab, ['Anvils: won']);
    await ada.getByRole('button', { name: 'Log out' }).click();
    for (const page of [ada, otherTab]) await shows(page, [], 'You are logged out.');
    await shows(bob, ['Anvils: won']);
  }

  async function republishPastFailures(t) {
    const eve = await open(t, `${origin}/?user=eve`);
    await shows(eve, []);
    const sql = (statement) => JSON.parse(project.run('php', '-r', 'require "database.php"; echo json_encode(query($argv[1]));', statement));
    // The large row is deleted, which spares the browser its layout. A row that is never published shows that the page has loaded again.
    sql(`INSERT INTO deals (tenant, id, name, stage, published) VALUES ('not!valid', 'refused', 'Refused', 'open', 0),
      ('globex', 'large', hex(zeroblob(1100000)), 'deleted', 0), ('globex', 'loaded', 'Loaded', 'open', 1), ('acme', 'last', 'Last', 'deleted', 0)`);
    assert.deepEqual([await republish(), sql('SELECT id FROM deals WHERE published < version')], [1, [{ id: 'refused' }]]);
    await shows(eve, ['Loaded: open']);
    sql('DELETE FROM deals');
  }

  async function repeatChanges(t) {
    const eve = await open(t, `${origin}/?user=eve`);
    await shows(eve, []);
    const alerts = [];
    eve.removeAllListeners('dialog').on('dialog', (dialog) => alerts.push(dialog.message()) && dialog.dismiss());
    await eve.getByPlaceholder('New deal').fill('Magnets');
    await eve.locator('form').evaluate((form) => { form.requestSubmit(); form.requestSubmit(); });
    await soon(() => alerts.length, 1);
    await shows(eve, ['Magnets: open']);
    const outdated = await eve.getByRole('button', { name: 'Win' }).elementHandle();
    await press(eve, 'Magnets', 'Delete');
    await shows(eve, []);
    await outdated.evaluate((button) => button.onclick());
    assert.deepEqual(alerts, Array(2).fill('Error: A newer version of this deal is already saved.'));
    await shows(eve, []);
  }

  test('the example of live data', (t) => reader.follow('examples/live-data', async (guide) => {
    const [excerpt] = snippets('docs/views.md', 'Live data');
    assert.ok(reader.read('public/deals.js').includes(excerpt.text), 'the sample of views.md is the code that runs here');
    await reader.addToConfiguration(await guide.next(/namespaces\.tenant/));
    // The project already has the result of `npm pack`.
    await reader.run(await guide.next(/wrs-store\.js/));
    const start = await guide.next(/^php .* -S /m);
    variables = start.match(/^export .*/gm).join('; ');
    await reader.terminal(start).serves(origin);
    await t.test('the dashboard reloads for each message', reloadForEachMessage);
    await reader.run(await guide.next(/versioned-deals\.js/));
    await t.test('the dashboard applies versions, survives a failed publish and a restart, and logs out every tab', applyVersions);
    await t.test('a large row and a refused tenant keep no other change from being republished', republishPastFailures);
    await t.test('neither a repeated form nor an outdated tab changes a deal', repeatChanges);
  }));

  test('the Vue and Svelte components share a room, and unsubscribe when they unmount', async (t) => {
    project.write('RoomVue.js', compileScript(parseVue(SAMPLES['Room.vue']).descriptor, { id: 'room', inlineTemplate: true }).content);
    project.write('RoomSvelte.js', compileSvelte(SAMPLES['Room.svelte'], { name: 'Room' }).js.code);
    const scripts = {
      vue: `import { createApp } from 'vue'; import Room from './RoomVue.js';
        const app = createApp(Room); app.mount('main'); globalThis.leave = () => app.unmount();`,
      svelte: `import { mount, unmount } from 'svelte'; import Room from './RoomSvelte.js';
        const app = mount(Room, { target: document.querySelector('main') }); globalThis.leave = () => unmount(app);`,
    };
    const [sites, pages] = [[], []];
    t.after(() => sites.forEach((site) => site.close()));
    for (const [name, code] of Object.entries(scripts)) {
      const script = await project.bundle(code);
      const token = await reader.jwt(name);
      const site = await startSite({
        '/': () => ['text/html', '<main></main><script type="module" src="/app.js"></script>'],
        '/app.js': () => ['text/javascript', script],
        '/api/token': () => ['application/json', JSON.stringify({ token })],
      });
      sites.push(site);
      pages.push(await open(t, site.origin));
      await pages.at(-1).getByRole('button').click();
      await pages.at(-1).getByText(`${name}: hello`).waitFor();
    }
    for (const page of pages) await soon(() => page.locator('p').allTextContents(), ['vue: hello', 'svelte: hello']);
    for (const page of pages) await page.evaluate(() => globalThis.leave());
    const presence = `${pageGate.origin}/channels/room:lobby/presence?token=${await reader.jwt('ada')}`;
    await soon(async () => (await (await fetch(presence)).json()).data, []);
  });

  test('the Svelte component opens nothing when a server renders it', () => {
    project.write('package.json', '{ "type": "module" }');
    project.write('RoomServer.js', compileSvelte(SAMPLES['Room.svelte'], { name: 'Room', generate: 'server' }).js.code);
    project.write('render.js', `import { render } from 'svelte/server'; import Room from './RoomServer.js'; import { client } from './client.js';
      const { body } = render(Room);
      setTimeout(() => { console.log(body.includes('Say hello'), client.relay); client.close(); });`);
    assert.equal(project.run(process.execPath, 'render.js'), 'true null\n');
  });
});
