// Follows examples/agent, and uses the agent: its page in Chromium, and its SQL store under two backend processes and a worker.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { build } from 'esbuild';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { followChat, followStream } from './guides.mjs';
import { ROOT, createProject } from './installed.mjs';
import { Reader } from './reader.mjs';
import { useTransport } from './transports.mjs';
import { PATIENCE_MS } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

const PAGE = `import { StrictMode } from 'react';
  import { createRoot } from 'react-dom/client';
  import Agent from './web/src/app/agent/page';
  createRoot(document.getElementById('root')).render(<StrictMode><Agent /></StrictMode>);`;

describe("the guide's agent", { skip: withoutChromium }, () => {
  const children = [];
  let project;
  let reader;
  let browser;
  let origins;

  function start(...args) {
    const secret = (name) => reader.read(`secrets/${name}`).trim();
    const env = { ...process.env, RELAY_URL: reader.url, WRS_AUTH_TOKEN: secret('api-token'), WRS_JWT_SECRET: secret('jwt') };
    const options = { cwd: project.folder, env, stdio: ['ignore', 'pipe', 'inherit'] };
    children.push(spawn(process.execPath, [join(ROOT, 'tests/browser/agent_backend.mjs'), 'built', ...args], options));
    return children.at(-1);
  }

  async function startBackend() {
    const [port] = await once(start().stdout, 'data', { signal: AbortSignal.timeout(PATIENCE_MS) });
    return `http://127.0.0.1:${Number(port)}`;
  }

  function compile(...names) {
    const outbase = join(project.folder, 'web/src');
    const entryPoints = ['app/api/token/route.ts', 'app/api/chat/route.ts', ...names].map((name) => join(outbase, name));
    const external = ['wrs-client', 'ai', 'libsql', 'zod'];
    return build({ entryPoints, outbase, outdir: join(project.folder, 'built'), bundle: true, platform: 'node', format: 'esm', external, outExtension: { '.js': '.mjs' } });
  }

  const load = async (id, origin = origins[0]) => (await fetch(`${origin}/api/chat?id=${id}`)).json();
  const lastTexts = async (id, origin) => (await load(id, origin)).messages.map(({ parts }) => parts.at(-1).text);
  function post(url, id, text) {
    const messages = [{ id: crypto.randomUUID(), role: 'user', parts: [{ type: 'text', text }] }];
    return fetch(url, { method: 'POST', body: JSON.stringify({ id, messages }) }).then(({ status }) => status);
  }

  before(async () => {
    project = createProject(['@ai-sdk/react', 'ai', 'libsql', 'zod']);
    reader = new Reader(project.folder);
    // The tool for Oslo runs until it is stopped.
    reader.adapt = (code) => code.replace('sleep(5000,', `sleep(city === 'Oslo' ? ${4 * PATIENCE_MS} : 0,`);
    await followChat(reader);
    await followStream(reader);
    // These processes keep running after a response, so they need nothing of Next.js.
    reader.write('node_modules/next/server.ts', 'export function after(work: Promise<unknown>) {}');
    await reader.follow('examples/agent', async (guide) => {
      await reader.addToConfiguration(await guide.next(/namespaces\.conversations/));
      reader.write('app.js', await project.bundle(PAGE));
      await compile();
      const origin = await startBackend();
      assert.equal(await post(`${origin}/api/chat`, 'memory', 'weather Rome'), 200);
      await soon(() => lastTexts('memory', origin), ['weather Rome', 'That is all.']);
      // The next step replaces this store, whose types are checked too.
      reader.write('web/src/memory.ts', reader.read('web/src/store.ts'));
      await reader.run(await guide.next(/sql-store\.ts/));
      // The tests start the compiled worker instead.
      await guide.next(/npx tsx src\/worker\.ts/);
    });
    // The route with a queue is a copy, so that the tests can use both.
    reader.write('web/src/app/api/queued/route.ts', reader.read('web/src/app/api/chat/route.ts').replace('  relay,', "$& queue: 'jobs:answers',"));
    await compile('app/api/queued/route.ts', 'worker.ts', 'store.ts');
    origins = await Promise.all([startBackend(), startBackend()]);
    browser = await startBrowser();
  });
  after(async () => {
    for (const child of children) child.kill('SIGKILL');
    await Promise.all([browser?.close(), reader?.close()]);
    project?.remove();
  });

  test('has tabs that agree, on different backends and transports', async () => {
    const uncaught = [];
    const tabs = await Promise.all(['websocket', 'sse'].map(async (transport, index) => {
      const page = await browser.newPage();
      page.on('pageerror', (error) => uncaught.push(error.stack)).setDefaultTimeout(PATIENCE_MS);
      await useTransport(page, transport);
      await page.goto(origins[index]);
      return page;
    }));
    const ask = (page, text) => page.getByPlaceholder('Ask about').fill(text).then(() => page.keyboard.press('Enter'));
    const read = async (page) => [await page.locator('p').allInnerTexts(), await page.getByRole('button', { name: 'Stop' }).isVisible()];
    const agree = (lines, isRunning) => soon(() => Promise.all(tabs.map(read)), tabs.map(() => [lines, isRunning]));
    const rome = ['user: weather Rome', 'assistant: Let me check. [weather: output-available] That is all.'];
    const oslo = (state) => ['user: weather Oslo', `assistant: Let me check. [weather: ${state}]`];

    await ask(tabs[0], 'weather Rome');
    await agree(rome, false);
    await ask(tabs[1], 'weather Oslo');
    await agree([...rome, ...oslo('input-available')], true);
    await tabs[1].reload();
    await agree([...rome, ...oslo('input-available')], true);
    await tabs[0].getByRole('button', { name: 'Stop' }).click();
    await ask(tabs[1], 'weather Rome');
    await agree([...rome, ...oslo('output-error'), ...rome], false);
    assert.deepEqual(uncaught, []);
  });

  test('accepts one of the prompts that race through both backends', async () => {
    for (let round = 1; round <= 3; round++) {
      const statuses = await Promise.all([...origins, ...origins].map((origin) => post(`${origin}/api/chat`, 'race', 'weather Oslo')));
      await fetch(`${origins[round % 2]}/api/chat?id=race`, { method: 'DELETE' });
      assert.deepEqual([statuses.sort(), (await load('race')).messages.filter(({ role }) => role === 'user').length], [[200, 409, 409, 409], round]);
    }
  });

  test('has a store that refuses outdated versions', () => {
    reader.write('saves.mjs', `import { store } from './built/store.mjs';
      console.log(JSON.stringify([[null, null, 1, 1].map((version, value) => store.save('bob', 'a', value, version)), store.load('bob', 'a'), store.load('ada', 'a')]));`);
    assert.deepEqual(JSON.parse(project.run(process.execPath, 'saves.mjs')), [[true, false, true, false], { version: 2, value: 2 }, null]);
  });

  test('has a worker that runs a waiting prompt', async () => {
    assert.equal(await post(`${origins[1]}/api/queued`, 'queued', 'weather Rome'), 200);
    start('worker');
    await soon(() => lastTexts('queued'), ['weather Rome', 'That is all.']);
  });

  test('has the right types', () => { project.run(join(ROOT, 'clients/js/node_modules/.bin/tsc'), '-p', 'web'); });
});
