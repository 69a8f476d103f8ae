// Runs the examples of the README and the manual as they are printed.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, symlinkSync, writeFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';
import { freePort, freePortsAt } from './ports.mjs';
import { section, snippets } from './snippets.mjs';

const root = fileURLToPath(new URL('../../', import.meta.url));
// The ticker's client ports, and its cluster ports.
const TICKER_OFFSETS = [0, 1, 2, 1000, 1001, 1002];

// Stands in for the README's cargo command, which would rebuild the server. CI runs it itself.
const CARGO = `#!/bin/sh
case "$*" in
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
      // A server that the shell has started in the background may still be writing its last checkpoint.
      await rm(folder, { recursive: true, maxRetries: 20 });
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

// Waits for a pattern in the output of a shell, and returns the match.
function printedBy({ heard }, pattern) {
  return eventually(() => pattern.test(heard.out), true)
    .then(() => pattern.exec(heard.out), () => assert.fail(`no ${pattern} in ${heard.out}${heard.err}`));
}

let browser;
before(async () => { if (!withoutChromium) browser = await startBrowser(); });
after(() => browser?.close());

// Each page has a context of its own.
async function openPage(t) {
  const page = await browser.newPage();
  t.after(() => page.close());
  return page;
}

// Runs a script as in the developer console of the server's API reference, and waits until it has logged these lines in any order.
// Returns a function that waits for further lines.
async function expectInBrowser(t, origin, script, lines) {
  const page = await openPage(t);
  const logged = [];
  page.on('console', (message) => logged.push(message.text()));
  page.on('pageerror', (error) => logged.push(error.stack));
  // The script needs only the page's origin and policy. Swagger UI would block it for several CPU-seconds, and pages.test.mjs covers that.
  await page.route('**/swagger-ui-bundle.js', (route) => route.fulfill({ contentType: 'text/javascript', body: 'SwaggerUIBundle = Object.assign(() => {}, { presets: {} });' }));
  await page.goto(`${origin}/docs`);
  await page.evaluate(`(async () => { ${script.replaceAll('127.0.0.1:8080', new URL(origin).host)} })()`);
  const expectLines = (wanted) => eventually(() => wanted.every((line) => logged.includes(line)), true)
    .catch(() => assert.fail(`expected ${JSON.stringify(wanted)}, but the page has logged ${JSON.stringify(logged)}`));
  await expectLines(lines);
  return expectLines;
}

const inLanguage = (wanted, blocks) => blocks.filter(({ language }) => language === wanted).map(({ text }) => text).join('');
const BOB_JOINS = ['ada: hello', 'bob: hello from the browser', 'online: bob'];

describe('examples', () => {
  let node;
  before(async () => { node = await startNode(); });
  after(async () => { await node?.stop(); });

  for (const file of ['README.md', 'docs/quickstart.md']) {
    test(`${file} connects two clients on a server without a configuration, as printed`, { skip: withoutChromium }, async (t) => {
      const blocks = snippets(file, 'Connect two clients');
      const { data, token } = JSON.parse(await run(inLanguage('sh', blocks).replace('http://127.0.0.1:8080', node.origin)));
      const script = inLanguage('js', blocks).replace('ID', data.id).replace('TOKEN', token);
      const expectInFirst = await expectInBrowser(t, node.origin, script, ['hello']);
      // Another text tells the second tab's message from the first one's.
      await expectInBrowser(t, node.origin, script.replace('hello', 'hello again'), ['hello again']);
      await expectInFirst(['hello again']);
    });
  }

  test('the README starts with the test client, whose clients all receive a message', { skip: withoutChromium }, async (t) => {
    const text = section('README.md', 'Connect two clients');
    const [create, send] = [...text.matchAll(/select \*(.+?)\*/gi)].map(([, name]) => ({ name, exact: true }));
    const page = await openPage(t);
    await page.goto(/<(.+?)>/.exec(text)[1].replace('http://127.0.0.1:8080', node.origin));
    await page.getByRole('button', create).click();
    await eventually(() => page.locator('.card[data-state=open]').count(), 3);
    await page.getByRole('button', send).first().click();
    await eventually(() => page.locator('#spread .count').allTextContents(), ['1', '1', '1']);
  });

  test('the README leads to a chat, and to a job that shows its progress and stops, as printed', { skip: withoutChromium }, async (t) => {
    const blocks = snippets('README.md', 'Add users and jobs');
    // The first block builds the server and runs the tests, as CI does.
    assert.deepEqual(snippets('README.md').slice(1).map(({ language }) => language), ['sh', 'js', 'sh', 'js', 'python', 'js', 'sh'], 'every block is tested');
    const port = String(await freePort());
    const [start, stop] = blocks.filter(({ language }) => language === 'sh').map(({ text }) => text);
    const worker = `${root}examples/run-python '' -u - <<'END' &\n${inLanguage('python', blocks).replace(':8080', `:${port}`)}END\n`;
    // The last command stands in for the second terminal.
    const terminal = shell(`${start}${worker}bash --norc -eu`, { WRS_API_PORT: port, WRS_NODE_PORT: '0' });
    t.after(() => terminal.stop());
    await printedBy(terminal, /"data":"hello","user":"ada"/);
    const [token] = await printedBy(terminal, /eyJ\S+/);
    const [stream] = await printedBy(terminal, /stream:ada:[\w-]{36}/);
    // The writer may skip a value, so the page must show one that the stream really has.
    terminal.type(`wrs --config wrs.toml sub ${stream} --since all &\n`);
    const [, progress] = await printedBy(terminal, /"progress": ?(\d+)\D/);
    const script = inLanguage('js', blocks).replace('STREAM', stream).replace('JWT', token);
    const expectLines = await expectInBrowser(t, `http://127.0.0.1:${port}`, script, ['ada: hello', 'ada: hello from the browser', `${progress}%`]);
    terminal.type(stop.replace('STREAM', stream));
    await printedBy(terminal, /^Stopped/m);
    await expectLines(['The job has ended']);
  });

  test('the quick start leads to a user in a named room, as printed', { skip: withoutChromium }, async (t) => {
    const blocks = ['Start the server', 'Send a message as a user', 'Subscribe', 'Connect from a browser'].flatMap((heading) => snippets('docs/quickstart.md', heading));
    const port = String(await freePort());
    const terminal = shell(inLanguage('sh', blocks), { WRS_API_PORT: port, WRS_NODE_PORT: '0' });
    t.after(() => terminal.stop());
    await printedBy(terminal, /"data":"hello","user":"ada"/);
    const [token] = await printedBy(terminal, /eyJ\S+/);
    await expectInBrowser(t, `http://127.0.0.1:${port}`, inLanguage('js', blocks).replace('JWT', token), BOB_JOINS);
    await printedBy(terminal, /"data":"hello from the browser","user":"bob"/);
    const [{ text }] = snippets('docs/quickstart.md', 'Connect with a WebSocket');
    await expectInBrowser(t, `http://127.0.0.1:${port}`, text.replace('JWT', token), ['hello from a WebSocket']);

    // The server prints this address when it starts.
    const page = await openPage(t);
    await page.goto(`http://127.0.0.1:${port}/client#id=room:lobby`);
    await page.getByLabel('JWT or channel token').fill(token);
    await page.keyboard.press('Enter');
    await page.locator('.card[data-state=open]').waitFor();
    assert.deepEqual([await page.textContent('#channel-id'), await page.textContent('#channel-token')], ['room:lobby', 'bob']);
  });

  test('the news ticker goes on when its node is killed', { skip: withoutChromium }, async (t) => {
    const [{ text }] = snippets('examples/README.md', 'A news ticker that survives a node failure');
    const ticker = shell(text, { TICKER_PORT: String(await freePortsAt(TICKER_OFFSETS)) });
    try {
      await eventually(() => ticker.heard.err || ticker.heard.out.includes('Then publish again'), true);
      const [, address] = /(file:\S+)/.exec(ticker.heard.out);
      const [, send] = /(curl .*)/.exec(ticker.heard.out);
      const [, kill] = /(kill -9 \d+)/.exec(ticker.heard.out);
      const news = async (words) => assert.match(await run(send.replace('It works', words)), /the message was sent/);
      const page = await openPage(t);
      await page.goto(address);
      const shown = () => page.locator('#news li').allTextContents();
      await eventually(() => page.textContent('#state'), 'Live');
      await news('It works');
      await news('<b>Text stays text</b>');
      await eventually(shown, ['<b>Text stays text</b>', 'It works']);
      await run(kill);
      await eventually(() => page.textContent('#state'), 'Live again, no headlines missed');
      await news('Still here');
      await eventually(shown, ['Still here', '<b>Text stays text</b>', 'It works']);
      await page.reload();
      await eventually(shown, ['Still here', '<b>Text stays text</b>', 'It works']);
    } finally {
      await ticker.stop();
    }
  });

  test('the reconnect example resumes without a gap or a duplicate', { skip: withoutChromium }, async (t) => {
    const [{ text }] = snippets('docs/subscribe.md', 'Resume a WebSocket');
    const { id, token } = await node.create('pub-sub', { history: true });
    const publish = (body) => fetch(`${node.origin}/channels/${id}/messages?token=${token}`, { method: 'POST', body });
    const page = await openPage(t);
    const logged = [];
    page.on('console', (message) => logged.push(message.text()));
    await page.goto(`${node.origin}/wrs.js`);
    const own = text.replace('127.0.0.1:8080', new URL(node.origin).host).replace('/room:42', `/${id}`).replace('TOKEN', token);
    await page.addScriptTag({ content: own.replace('const ws =', 'const ws = window.socket =') });
    await eventually(() => page.evaluate('cursor !== "now"'), true);
    await publish('before');
    await eventually(() => logged.at(-1), 'before');
    await page.evaluate('socket.close()');
    await publish('while\naway');
    await eventually(() => logged.slice(logged.indexOf('before')), ['before', 'while\naway']);
  });

  test('the requests of the guide work as they stand and answer as it says', async (t) => {
    const kept = await node.create('pub-sub', { history: true });
    const asked = await node.create('fan-in-out');
    const route = (name) => `'${node.origin}/channels/${asked.id}/${name}?token=${asked.token}'`;
    const worker = shell(`curl -sN ${route('stream')} | while read -r line; do
      reply=$(jq -c 'select(.type == "text") | .data | fromjson | {type: "reply", origin}' <<<"$line")
      if [ -n "$reply" ]; then curl -s -d "$reply" ${route('messages')}; else echo ready; fi
    done`);
    t.after(() => worker.stop());
    await eventually(() => worker.heard.out, 'ready\n');
    let answered = 0;
    const sections = [
      ['publish', 'Publish a message', kept], ['subscribe', 'JSON stream', kept],
      ['subscribe', 'Long polling', kept], ['publish', 'Request and reply', asked], ['tokens', 'Scoped tokens', kept],
      ['channels', 'Create a channel', kept],
    ];
    for (const [page, heading, { id, token }] of sections) {
      const parts = snippets(`docs/${page}.md`, heading);
      for (const [at, { language, text }] of parts.entries()) {
        if (language !== 'sh' || !text.startsWith('curl')) continue;
        const own = text.replace(/room:42|rpc:users/, id).replaceAll('TOKEN', token).replaceAll('http://127.0.0.1:8080', node.origin);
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
    assert.equal(answered, 6);
  });
});
