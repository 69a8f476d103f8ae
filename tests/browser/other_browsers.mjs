// Firefox and WebKitGTK as a distribution ships them. Playwright can drive such a Firefox (setups.mjs), but not WebKitGTK.
//
// A browser has `open(url)`, which returns a new tab, and `close()`. A tab has `run(body)`, which runs the body of an async function in the
// page and returns its result. Await each call before the next, because WebDriver has only one current tab.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, writeFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { eventually, firefoxPreferences } from './browser.mjs';
import { freePort } from './ports.mjs';

const START_MS_MAX = 120000;

const newHome = () => mkdtempSync(join(tmpdir(), 'wrs-browser-'));

// Starts a program in a process group of its own, so that `stop` also ends its children.
async function launch(command, args, home) {
  const child = spawn(command, args, { env: { ...process.env, HOME: home }, detached: true, stdio: ['ignore', 'pipe', 'pipe'] });
  let output = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => { output += chunk; });
  await once(child, 'spawn');
  const exited = once(child, 'exit');
  return {
    output: () => output,
    async stop() {
      try { process.kill(-child.pid, 'SIGTERM'); } catch { /* All have ended. */ }
      await exited;
      await rm(home, { recursive: true, maxRetries: 20 });
    },
  };
}

// Returns the browser that `connect` returns for a program, and stops the program if that fails.
async function attach(program, connect) {
  try {
    return { ...await connect(), close: program.stop };
  } catch (error) {
    await program.stop();
    throw new Error(`the browser has not started: ${program.output()}`, { cause: error });
  }
}

// `evaluate` returns the string that an expression's promise resolves to.
const tab = (evaluate) => ({
  async run(body) {
    const outcome = `(async () => { ${body}\n})().then((value) => ({ value }), (error) => ({ error: String(error) })).then(JSON.stringify)`;
    const { value, error } = JSON.parse(await evaluate(outcome));
    assert.ifError(error);
    return value;
  },
});

// Returns a function that sends a command of WebDriver BiDi.
async function connectBidi(url) {
  const socket = new WebSocket(url);
  await once(socket, 'open');
  const pending = new Map();
  let lastId = 0;
  socket.addEventListener('message', ({ data }) => {
    const reply = JSON.parse(data);
    pending.get(reply.id)?.(reply);
    pending.delete(reply.id);
  });
  return async (method, params) => {
    const id = ++lastId;
    socket.send(JSON.stringify({ id, method, params }));
    const reply = await new Promise((resolve) => pending.set(id, resolve));
    assert.equal(reply.type, 'success', `${method}: ${reply.message}`);
    return reply.result;
  };
}

export async function startFirefox() {
  const home = newHome();
  const lines = Object.entries(await firefoxPreferences()).map(([name, value]) => `user_pref("${name}", ${JSON.stringify(value)});\n`);
  writeFileSync(join(home, 'user.js'), lines.join(''));
  const args = ['--headless', '--no-remote', '--profile', home, '--remote-debugging-port', '0', 'about:blank'];
  const program = await launch(process.env.FIREFOX ?? 'firefox-esr', args, home);
  return attach(program, async () => {
    const address = () => /ws:\/\/\S+/.exec(program.output())?.[0];
    await eventually(() => Boolean(address()), true, START_MS_MAX);
    const send = await connectBidi(`${address()}/session`);
    const { capabilities } = await send('session.new', { capabilities: {} });
    return {
      version: capabilities.browserVersion,
      async open(url) {
        const { context } = await send('browsingContext.create', { type: 'tab' });
        await send('browsingContext.navigate', { context, url, wait: 'complete' });
        const options = { target: { context }, awaitPromise: true, userActivation: true };
        return tab(async (expression) => (await send('script.evaluate', { expression, ...options })).result.value);
      },
    };
  });
}

export async function startWebKit() {
  const port = await freePort();
  const program = await launch('xvfb-run', ['--auto-servernum', 'WebKitWebDriver', `--port=${port}`], newHome());
  async function post(path, body) {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { method: 'POST', body: JSON.stringify(body) });
    const { value } = await response.json();
    assert.ok(response.ok, `${path}: ${JSON.stringify(value)}`);
    return value;
  }
  return attach(program, async () => {
    await eventually(() => fetch(`http://127.0.0.1:${port}/status`).then(({ ok }) => ok, () => false), true, START_MS_MAX);
    const { sessionId, capabilities } = await post('/session', { capabilities: {} });
    const send = (path, body) => post(`/session/${sessionId}${path}`, body);
    return {
      version: capabilities.browserVersion,
      async open(url) {
        const { handle } = await send('/window/new', { type: 'tab' });
        await send('/window', { handle });
        await send('/url', { url });
        return tab(async (expression) => {
          await send('/window', { handle });
          return send('/execute/async', { script: `${expression}.then(arguments[0]);`, args: [] });
        });
      },
    };
  });
}
