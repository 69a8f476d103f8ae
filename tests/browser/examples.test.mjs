// The examples of the README, run as it says, and the requests of the API guide.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';

const root = fileURLToPath(new URL('../../', import.meta.url));
// Ports of its own for each process that runs this, below those that systems give to connections.
const TICKER_PORT = 20000 + process.pid % 1000 * 10;

// The commands below a heading, by language.
function snippets(file, heading) {
  const section = readFileSync(join(root, file), 'utf8').split(/^##+ /m).find((part) => part.startsWith(`${heading}\n`));
  assert.ok(section, `${file} has no section "${heading}"`);
  return [...section.matchAll(/^```(\w+)\n([^]*?)^```/gm)].map(([, language, text]) => ({ language, text }));
}

// Runs commands in a folder in which the examples are where the README has them, and with the program installed.
function shell(commands, env = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-readme-'));
  symlinkSync(join(root, 'examples'), join(folder, 'examples'));
  symlinkSync(resolve(BINARY), join(folder, 'wrs'));
  const installed = { PATH: `${folder}:${process.env.PATH}`, WRS_BIN: join(folder, 'wrs') };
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

  test('the news ticker goes on when its node is killed', { skip: withoutChromium }, async () => {
    const [{ text }] = snippets('README.md', 'News that outlives its server');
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
    const [{ text }] = snippets('README.md', 'curl asks, Python answers');
    const port = new URL(node.origin).port;
    const commands = text.replace('$token &', `$token ${node.origin} >worker &`)
      .replaceAll('127.0.0.1:8080', `127.0.0.1:${port}`).replace('create fan-in-out', `create fan-in-out --url ${node.origin}`);
    const asking = shell(commands);
    await eventually(() => asking.heard.out.includes('}'), true, 20000).catch((error) => { throw new Error(asking.heard.err, { cause: error }); });
    await asking.stop();
    const { origin, ...reply } = JSON.parse(asking.heard.out);
    const promised = JSON.parse(/# (\{.*\})/.exec(text)[1]);
    assert.ok(origin);
    assert.deepEqual({ origin: promised.origin, ...reply }, promised);
  });

  test('a backend creates channels, and its users hold tokens', { skip: withoutChromium }, async () => {
    const [{ text: settings }, { text: backend }, { text: page }, { text: revoke }] = snippets('docs/access.md', 'An app with a backend of its own');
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

  test('the requests of the guide work as they stand and answer as it says', async (t) => {
    const kept = await node.create('pub-sub', { history: true });
    const asked = await node.create('fan-in-out');
    const worker = shell(`python3 examples/answers/worker.py ${asked.id} ${asked.token} ${node.origin}`);
    t.after(() => worker.stop());
    await eventually(() => worker.heard.out, 'ready for requests\n');
    let answered = 0;
    const sections = [
      ['Sending without a WebSocket', kept], ['Histories', kept], ['Listening without a WebSocket', kept], ['Questions over HTTP', asked],
      ['Tokens that only listen or only send', kept],
    ];
    for (const [heading, { id, token }] of sections) {
      const parts = snippets('docs/api.md', heading);
      for (const [at, { language, text }] of parts.entries()) {
        if (language !== 'sh' || !text.startsWith('curl')) continue;
        const own = text.replaceAll('ID', id).replaceAll('TOKEN', token).replaceAll('http://127.0.0.1:8080', node.origin);
        // What has no end is read for a second.
        const out = await run(own.replace(/^curl -N (.*)/, 'curl -N --max-time 1 $1 || [ $? -eq 28 ]'));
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
    assert.equal(answered, 6);
  });
});
