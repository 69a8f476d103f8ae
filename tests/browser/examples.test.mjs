// Runs the examples of the README and the manual as they are printed.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';

const root = fileURLToPath(new URL('../../', import.meta.url));
// Ports of its own for each process that runs this, below those that systems give to connections.
const TICKER_PORT = 20000 + process.pid % 1000 * 10;

// The code blocks of a file, or of the section with this heading.
function snippets(file, heading) {
  const whole = readFileSync(join(root, file), 'utf8');
  const section = heading ? whole.split(/^##+ /m).find((part) => part.startsWith(`${heading}\n`)) : whole;
  assert.ok(section, `${file} has no section "${heading}"`);
  return [...section.matchAll(/^```(\w+)\n([^]*?)^```/gm)].map(([, language, text]) => ({ language, text }));
}

// Stands in for the README's three cargo commands, which would rebuild the server and rerun the tests. CI runs them itself.
const CARGO = `#!/bin/sh
case "$*" in
  'run --release') exec "$WRS_BIN" ;;
  'test --workspace') ;;
  'install --locked --path '*) grep -qx 'name = "wrs"' "${root}$4/Cargo.toml" ;;
  *) echo "unexpected: cargo $*" >&2; exit 1 ;;
esac
`;

// Runs commands in a folder in which the examples are where the README has them, and with the program installed.
// With WRS_API_PORT in `env`, curl's requests to port 8080 go to that port, as those of `wrs` do.
function shell(commands, env = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-readme-'));
  symlinkSync(join(root, 'examples'), join(folder, 'examples'));
  symlinkSync(resolve(BINARY), join(folder, 'wrs'));
  writeFileSync(join(folder, 'cargo'), CARGO, { mode: 0o755 });
  writeFileSync(join(folder, '.curlrc'), env.WRS_API_PORT ? `connect-to = 127.0.0.1:8080:127.0.0.1:${env.WRS_API_PORT}\n` : '');
  const installed = { PATH: `${folder}:${process.env.PATH}`, WRS_BIN: join(folder, 'wrs'), CURL_HOME: folder };
  const options = { cwd: folder, env: { ...process.env, ...installed, ...env }, detached: true };
  // Node's pipes are sockets, so bash may take itself for a remote shell and read the machine's start-up files.
  const child = spawn('bash', ['--norc', '-euc', commands], options);
  const heard = { out: '', err: '' };
  child.stdout.on('data', (chunk) => { heard.out += chunk; });
  child.stderr.on('data', (chunk) => { heard.err += chunk; });
  const ended = once(child, 'exit');
  return {
    heard,
    ended,
    type: (text) => child.stdin.write(text),
    // Ends the shell and whatever it started: they are one group.
    async stop() {
      try { process.kill(-child.pid, 'SIGTERM'); } catch { /* All have ended. */ }
      await ended;
      rmSync(folder, { recursive: true });
    },
  };
}

async function run(commands) {
  const running = shell(commands);
  const [code] = await running.ended;
  await running.stop();
  assert.equal(code, 0, `${commands}: ${running.heard.err}`);
  return running.heard.out;
}

describe('examples', () => {
  let node;
  before(async () => { node = await startNode(); });
  after(async () => { await node?.stop(); });

  test('the examples of the README work in order, as printed', { skip: withoutChromium }, async (t) => {
    const [{ text: start }, ...blocks] = snippets('README.md');
    const server = shell(start, { WRS_API_PORT: '0', WRS_NODE_PORT: '0' });
    t.after(() => server.stop());
    const listening = () => /http:\/\/127\.0\.0\.1:(\d+)/.exec(server.heard.out);
    await eventually(() => server.heard.err || listening() !== null, true, 20000);
    const [origin, port] = listening();
    await eventually(async () => (await fetch(`${origin}/readyz`)).status, 200, 20000);
    const terminal = shell('exec bash --norc -eu -o pipefail', { WRS_API_PORT: port });
    t.after(() => terminal.stop());
    const printed = (pattern) => eventually(() => pattern.test(terminal.heard.out), true, 20000)
      .then(() => pattern.exec(terminal.heard.out), () => assert.fail(`no ${pattern} in ${terminal.heard.out}${terminal.heard.err}`));
    const browser = await startBrowser();
    t.after(() => browser.close());

    assert.deepEqual(new Set(blocks.map(({ language }) => language)), new Set(['sh', 'json', 'js']));
    for (const [at, { language, text }] of blocks.entries()) {
      if (language === 'sh') {
        terminal.type(`${text}echo "block ${at} done"\n`);
        await printed(new RegExp(`block ${at} done`));
      } else if (language === 'json') {
        // Only the cursor and the time differ from run to run.
        await printed(new RegExp(text.trim().replace(/[{}]/g, '\\$&').replace(/"\w+-1"/, '"[^"]+-1"').replace(/\d{13}/, '\\d+')));
        terminal.type('kill $!\n');
      } else {
        const [, id, token] = await printed(/^([0-9A-F-]+) ([0-9A-F]+)$/m);
        const page = await browser.newPage();
        const logged = [];
        page.on('console', (message) => logged.push(message.text()));
        await page.goto(`${origin}/wrs.js`);
        await page.addScriptTag({ type: 'module', content: text.replaceAll('http://127.0.0.1:8080', origin).replace('/ID', `/${id}`).replace('TOKEN', token) });
        await eventually(() => logged.filter((line) => line.startsWith('hello')), ['hello', 'hello from the browser'], 20000);
      }
    }
    await printed(/^hello, world$/m);
  });

  test('the news ticker goes on when its node is killed', { skip: withoutChromium }, async () => {
    const [{ text }] = snippets('docs/examples.md', 'A news ticker that survives a node failure');
    const ticker = shell(text, { TICKER_PORT: String(TICKER_PORT) });
    const browser = await startBrowser();
    try {
      await eventually(() => ticker.heard.err || ticker.heard.out.includes('Then publish again'), true, 40000);
      const [, address] = /(file:\S+)/.exec(ticker.heard.out);
      const [, send] = /(curl .*)/.exec(ticker.heard.out);
      const [, kill] = /(kill -9 \d+)/.exec(ticker.heard.out);
      const news = async (words) => assert.match(await run(send.replace('It works', words)), /the message was sent/);
      const page = await browser.newPage();
      await page.goto(address);
      const shown = () => page.locator('#news li').allTextContents();
      await eventually(() => page.textContent('#state'), `Live from http://127.0.0.1:${TICKER_PORT}`);
      await news('It works');
      await news('<b>Text stays text</b>');
      await eventually(shown, ['<b>Text stays text</b>', 'It works']);
      await run(kill);
      await eventually(() => page.textContent('#state'), `Live from http://127.0.0.1:${TICKER_PORT + 1}, no headlines missed`, 20000);
      await news('Still here');
      await eventually(shown, ['Still here', '<b>Text stays text</b>', 'It works']);
    } finally {
      await browser.close();
      await ticker.stop();
    }
  });

  test('curl asks and a worker in Python answers', async () => {
    const [{ text }] = snippets('docs/examples.md', 'A pool of Python workers');
    // Another job is already running, as the README's subscriber would be. `wait` returns only if the worker was stopped.
    const commands = `sleep 600 & other=$!\n${text.replace('$token &', `$token ${node.origin} >worker &`)}wait $worker || kill $other`;
    const asking = shell(commands, { WRS_API_PORT: new URL(node.origin).port });
    const [code] = await asking.ended;
    await asking.stop();
    assert.equal(code, 0, asking.heard.err);
    const { origin, ...reply } = JSON.parse(asking.heard.out);
    const promised = JSON.parse(/# (\{.*\})/.exec(text)[1]);
    assert.ok(origin);
    assert.deepEqual({ origin: promised.origin, ...reply }, promised);
  });

  test('a backend creates channels, and its users hold tokens', { skip: withoutChromium }, async () => {
    const [{ text: settings }, { text: backend }, { text: page }, { text: revoke }] = snippets('docs/backend.md');
    const port = String(TICKER_PORT + 9);
    // The relay runs as the page says, but on a port of its own, and the backend knows the token from the same variable.
    const [, rules] = /(WRS_AUTH_RESOURCES)=manage/.exec(settings);
    const guarded = await startNode({ WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'not-for-users', [rules]: 'manage' });
    const here = (text) => text.replaceAll('http://127.0.0.1:8080', guarded.origin)
      .replaceAll('ws://127.0.0.1:8080', guarded.origin.replace('http', 'ws')).replaceAll('8000', port);
    const env = { WRS_AUTH_TOKEN: 'not-for-users' };
    const serving = shell(`exec python3 - <<'END'\n${here(backend)}\nEND`, env);
    const browser = await startBrowser();
    try {
      await eventually(() => fetch(`http://127.0.0.1:${port}/lobby`).then((answer) => answer.status, () => 0), 200);
      const users = await Promise.all(['ada', 'bob'].map(async (user) => {
        const tab = await browser.newPage();
        const heard = [];
        tab.on('console', (message) => heard.push(message.text()));
        await tab.goto(`http://127.0.0.1:${port}/lobby`);
        return { heard, join: () => tab.evaluate(`(async () => { ${here(page).replace('user=ada', `user=${user}`)}; window.ws = ws; ws.onclose = (event) => console.log(event.code); })()`) };
      }));
      const [ada, bob] = users;
      await bob.join();
      await eventually(() => bob.heard.some((line) => line.includes('may-not-send')), true);
      await ada.join();
      await eventually(() => [ada.heard.at(-1), bob.heard.at(-1)], ['hello', 'hello']);
      const { id } = await (await fetch(`http://127.0.0.1:${port}/lobby`)).json();
      const headers = { Authorization: 'Bearer not-for-users' };
      const { data } = await (await fetch(`${guarded.origin}/channels/${id}/tokens`, { headers })).json();
      const speaker = data.find((token) => token.may.includes('send'));
      const put = shell(here(revoke).replace('TOKEN-ID', speaker.id).replace('/ID/', `/${id}/`), env);
      await put.ended;
      await put.stop();
      await eventually(() => ada.heard.at(-1), '4401');
      assert.equal(bob.heard.at(-1), 'hello');
    } finally {
      await browser.close();
      await serving.stop();
      await guarded.stop();
    }
  });

  test('the backend keeps a room working when it restarts, and when wrs restarts', async (t) => {
    const [, { text: backend }] = snippets('docs/backend.md');
    const [port, relayPort] = [String(TICKER_PORT + 8), String(TICKER_PORT + 7)];
    const settings = { WRS_API_PORT: relayPort, WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'not-for-users', WRS_AUTH_RESOURCES: 'manage' };
    let relay = await startNode(settings);
    t.after(() => relay.stop());
    // Each line of input restarts the backend.
    const script = `cat >backend.py <<'END'\n${backend.replace('8080', relayPort).replace('8000', port)}END\n`;
    const serving = shell(`${script}while true; do python3 backend.py & read -r; kill $!; wait $! || echo stopped; done`, settings);
    t.after(() => serving.stop());
    const enter = async () => {
      let room;
      await eventually(() => fetch(`http://127.0.0.1:${port}/lobby?user=ada`).then(async (response) => {
        room = await response.json();
        return (await fetch(`${relay.origin}/channels/${room.id}/messages?token=${room.token}`, { method: 'POST', body: 'hi' })).ok;
      }, () => false), true, 20000);
      return room;
    };
    const first = await enter();
    serving.type('\n');
    await eventually(() => serving.heard.out, 'stopped\n');
    assert.deepEqual(await enter(), first);
    await relay.stop();
    relay = await startNode(settings);
    assert.notEqual((await enter()).id, first.id);
  });

  test('the reconnect example resumes without a gap or a duplicate', { skip: withoutChromium }, async (t) => {
    const [{ text }] = snippets('docs/history.md', 'Resume a WebSocket');
    const { id, token } = await node.create('pub-sub', { history: true });
    const publish = (body) => fetch(`${node.origin}/channels/${id}/messages?token=${token}`, { method: 'POST', body });
    const browser = await startBrowser();
    t.after(() => browser.close());
    const page = await browser.newPage();
    const logged = [];
    page.on('console', (message) => logged.push(message.text()));
    await page.goto(`${node.origin}/wrs.js`);
    const own = text.replace('127.0.0.1:8080', new URL(node.origin).host).replace('/ID', `/${id}`).replace('TOKEN', token);
    await page.addScriptTag({ content: own.replace('const ws =', 'const ws = window.socket =') });
    await eventually(() => page.evaluate('cursor !== "now"'), true);
    await publish('before');
    await eventually(() => logged.at(-1), 'before');
    await page.evaluate('socket.close()');
    await publish('while\naway');
    await eventually(() => logged.slice(logged.indexOf('before')), ['before', 'while\naway'], 20000);
  });

  test('the requests of the guide work as they stand and answer as it says', async (t) => {
    const kept = await node.create('pub-sub', { history: true });
    const asked = await node.create('fan-in-out');
    const worker = shell(`python3 examples/answers/worker.py ${asked.id} ${asked.token} ${node.origin}`);
    t.after(() => worker.stop());
    await eventually(() => worker.heard.out, 'ready for requests\n');
    let answered = 0;
    const sections = [
      ['publish', 'Publish a message', kept], ['history', 'Enable a history', kept], ['subscribe', 'JSON stream', kept],
      ['subscribe', 'Long polling', kept], ['publish', 'Request and reply', asked], ['access', 'Scoped tokens', kept],
      ['quickstart', 'Create a channel', kept], ['channels', 'Create a channel', kept],
    ];
    for (const [page, heading, { id, token }] of sections) {
      const parts = snippets(`docs/${page}.md`, heading);
      for (const [at, { language, text }] of parts.entries()) {
        if (language !== 'sh' || !text.startsWith('curl')) continue;
        const own = text.replaceAll('ID', id).replaceAll('TOKEN', token).replaceAll('http://127.0.0.1:8080', node.origin);
        // What has no end is read for a second.
        const out = await run(own.replace(/^curl -N (.*)\n/s, 'curl -N --max-time 1 $1 || [ $? -eq 28 ]'));
        const promised = parts[at + 1]?.language === 'json' ? parts[at + 1].text : '{"message":"","token":"","data":{}}';
        const lines = (json) => (promised.includes('\n{') ? json.trim().split('\n') : [json]).map((line) => JSON.parse(line));
        const [first, second] = lines(out);
        const [like, next] = lines(promised);
        if (like.type === 'reply') assert.equal(first.type, 'reply');
        else assert.deepEqual(Object.keys(first), Object.keys(like), own);
        if (next) assert.deepEqual(Object.keys(second), Object.keys(next), own);
        if (Array.isArray(like.data)) assert.deepEqual(Object.keys(first.data[0]), Object.keys(like.data[0]), own);
        answered += 1;
      }
    }
    assert.equal(answered, 8);
  });
});
