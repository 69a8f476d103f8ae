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
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { followChat, followNotify, followStream } from './guides.mjs';
import { ROOT, createProject } from './installed.mjs';
import { Reader } from './reader.mjs';
import { PATIENCE_MS } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const shows = (page, text) => page.getByText(text).waitFor();
const submit = (page, field, text) => page.getByPlaceholder(field).fill(text).then(() => page.keyboard.press('Enter'));

const PAGE = `import { createRoot } from 'react-dom/client';
  import App from './web/src/App';
  createRoot(document.getElementById('root')).render(<App />);`;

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

  const BACKENDS = {
    FastAPI: { start: startFastApi, notify: 'python notify.py' },
    'Next.js': { start: buildRoutes, notify: 'node web/notify.mjs' },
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
    for (const follow of [followStream, followNotify]) await follow(reader);
    await reader.run(`source env.sh; python -c 'import main'; ${ROOT}clients/js/node_modules/.bin/tsc -p web`);
  });
});
