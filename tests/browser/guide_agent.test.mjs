// The agent of docs/guide-stream.md with the packed package: its page in Chromium, and its SQL store under two backend processes and a worker.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, mkdirSync, readFileSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { build } from 'esbuild';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { TSCONFIG, allowEscapes, blocks } from './guides.mjs';
import { ROOT, createProject } from './installed.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';
import { useTransport } from './transports.mjs';
import { PATIENCE_MS } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const samplesOf = (name) => ['guide-chat', 'guide-stream'].flatMap((page) => blocks(page, /ts/)).filter((text) => text.startsWith(`// web/src/${name}\n`));

const ENTRY_POINTS = ['app/api/token/route.ts', 'app/api/chat/route.ts', 'worker.ts', 'store.ts'];
const PAGE = `import { StrictMode } from 'react';
  import { createRoot } from 'react-dom/client';
  import Agent from './web/src/app/agent/page';
  createRoot(document.getElementById('root')).render(<StrictMode><Agent /></StrictMode>);`;

describe("the guide's agent", { skip: withoutChromium }, () => {
  const children = [];
  let project;
  let node;
  let browser;
  let origins;

  function write(name, text) {
    mkdirSync(dirname(join(project.folder, name)), { recursive: true });
    project.write(name, text);
  }

  function start(...args) {
    const secret = (name) => readFileSync(join(project.folder, 'secrets', name), 'utf8').trim();
    const env = { ...process.env, RELAY_URL: node.origin, WRS_AUTH_TOKEN: secret('api-token'), WRS_JWT_SECRET: secret('jwt') };
    const options = { cwd: project.folder, env, stdio: ['ignore', 'pipe', 'inherit'] };
    children.push(spawn(process.execPath, [join(ROOT, 'tests/browser/agent_backend.mjs'), 'built', ...args], options));
    return children.at(-1);
  }

  before(async () => {
    project = createProject(['@ai-sdk/react', 'ai', 'libsql', 'zod']);
    project.run(resolve(BINARY), 'init');
    allowEscapes(project.folder, 'guide-stream');
    appendFileSync(join(project.folder, 'wrs.toml'), `\n${blocks('guide-stream', /toml/)[0]}`);
    node = await startNode({ WRS_CONFIG: join(project.folder, 'wrs.toml'), WRS_DATA_DIR: join(project.folder, 'data') });
    for (const name of [...ENTRY_POINTS, 'backend.ts', 'agent.ts', 'app/agent/page.tsx']) {
      // The tool for Oslo runs until it is stopped.
      write(`web/src/${name}`, samplesOf(name).at(-1).replace('http://127.0.0.1:8080', node.origin).replace('sleep(5000,', `sleep(city === 'Oslo' ? ${4 * PATIENCE_MS} : 0,`));
    }
    write('web/src/memory.ts', samplesOf('store.ts')[0]);
    write('web/src/app/api/queued/route.ts', samplesOf('app/api/chat/route.ts')[0].replace('  relay,', "$& queue: 'jobs:answers',"));
    write('web/tsconfig.json', JSON.stringify(TSCONFIG));
    // These processes keep running after a response, so they need nothing of Next.js.
    write('node_modules/next/server.ts', 'export function after(work: Promise<unknown>) {}');
    const outbase = join(project.folder, 'web/src');
    const entryPoints = [...ENTRY_POINTS, 'app/api/queued/route.ts'].map((name) => join(outbase, name));
    const external = ['wrs-client', 'ai', 'libsql', 'zod'];
    await build({ entryPoints, outbase, outdir: join(project.folder, 'built'), bundle: true, platform: 'node', format: 'esm', external, outExtension: { '.js': '.mjs' } });
    write('app.js', await project.bundle(PAGE));
    const originOf = async ({ stdout }) => `http://127.0.0.1:${Number((await once(stdout, 'data', { signal: AbortSignal.timeout(PATIENCE_MS) }))[0])}`;
    origins = await Promise.all([start(), start()].map(originOf));
    browser = await startBrowser();
  });
  after(async () => {
    for (const child of children) child.kill('SIGKILL');
    await Promise.all([browser?.close(), node?.stop()]);
    project?.remove();
  });

  const load = async (id) => (await fetch(`${origins[0]}/api/chat?id=${id}`)).json();
  function post(url, id, text) {
    const messages = [{ id: crypto.randomUUID(), role: 'user', parts: [{ type: 'text', text }] }];
    return fetch(url, { method: 'POST', body: JSON.stringify({ id, messages }) }).then(({ status }) => status);
  }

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
    write('saves.mjs', `import { store } from './built/store.mjs';
      console.log(JSON.stringify([[null, null, 1, 1].map((version, value) => store.save('bob', 'a', value, version)), store.load('bob', 'a'), store.load('ada', 'a')]));`);
    assert.deepEqual(JSON.parse(project.run(process.execPath, 'saves.mjs')), [[true, false, true, false], { version: 2, value: 2 }, null]);
  });

  test('has a worker that runs a waiting prompt', async () => {
    assert.equal(await post(`${origins[1]}/api/queued`, 'queued', 'weather Rome'), 200);
    start('worker');
    await soon(async () => (await load('queued')).messages.map(({ parts }) => parts.at(-1).text), ['weather Rome', 'That is all.']);
  });

  test('has the right types', () => { project.run(join(ROOT, 'clients/js/node_modules/.bin/tsc'), '-p', 'web'); });
});
