// The browser samples of the README and the manual in Firefox and WebKit, through a restart of the server. Only the server's address and
// the placeholders are replaced. This takes minutes, so it runs every night: `.ci/run tools other_browsers`.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { eventually } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';
import { startFirefox, startWebKit } from './other_browsers.mjs';
import { freePort } from './ports.mjs';
import { section, snippets } from './snippets.mjs';

const WITHIN_MS = 90000;
const SUITE_MS_MAX = 20 * 60000;
// Longer than the longest default `retry` of an event stream, so every EventSource makes an attempt in this time.
const RETRY_MS_MAX = 12000;
const PING_INTERVAL_MS = 10000;
const JOB = 'stream:ada:job';

// Messages are numbers. A probe is repeated until it arrives, so it is not part of the expected sequence.
const [FIRST_PROBE, SECOND_PROBE] = [98, 99];
const LIST_ITEM = { encode: (number) => `<li>${number}</li>`, pattern: /<li>(\d+)<\/li>/ };
const PROGRESS = { encode: (progress) => JSON.stringify({ progress }), pattern: /^(\d+)%$/ };

// `blocks` are the positions of a sample's code among the section's blocks of JavaScript and HTML. `consoleOf` is the section that says on
// which of the server's pages to run it. Other samples get a page on another origin. After a restart, a sample `resumes` without a loss,
// only `reconnects`, or stays closed.
const README = ['README.md', 'Add users and jobs'];
const QUICKSTART = ['docs/quickstart.md', 'Connect from a browser'];
const HTMX = ['examples/htmx/README.md'];
const SAMPLES = Object.entries({
  'the README\'s chat': { source: README, consoleOf: README, channel: 'room:lobby', resumes: true },
  'the README\'s job': { source: README, blocks: [0, 1], consoleOf: README, channel: JOB, format: PROGRESS, resumes: true },
  'the quick start\'s room': { source: QUICKSTART, consoleOf: QUICKSTART, channel: 'room:lobby', resumes: true },
  'the quick start\'s WebSocket': { source: ['docs/quickstart.md', 'Connect with a WebSocket'], consoleOf: QUICKSTART, channel: 'room:lobby' },
  'connect()': { source: ['docs/javascript.md', 'Many channels: connect()'], resumes: true },
  'join()': { source: ['docs/javascript.md', 'One channel: join()'], resumes: true },
  'the plain WebSocket': { source: ['docs/subscribe.md', 'WebSocket'] },
  'the WebSocket with cursors': { source: ['docs/subscribe.md', 'Resume a WebSocket'], resumes: true },
  'the EventSource': { source: ['docs/subscribe.md', 'Server-Sent Events (SSE)'], resumes: true },
  'htmx\'s list': { source: HTMX, channel: 'user:ada', reconnects: true },
  'htmx\'s stream': { source: HTMX, blocks: [1], channel: 'stream:ada:42', resumes: true },
}).map(([name, sample]) => ({ name, blocks: [0], channel: 'room:42', format: LIST_ITEM, ...sample }));

const HTMX_SCRIPTS = ['htmx-2/dist/htmx.min.js', 'htmx-ext-sse/dist/sse.min.js']
  .map((path) => `<script>${readFileSync(new URL(`node_modules/${path}`, import.meta.url), 'utf8')}</script>`).join('');
const RECORDER = `globalThis.logged = [];
  console.log = (...values) => globalThis.logged.push(values.join(' '));
  document.addEventListener('htmx:sseOpen', () => console.log('htmx has connected'));`;
const SHOWN = 'return [...globalThis.logged, ...[...document.querySelectorAll("[sse-swap] li")].map((item) => item.outerHTML)]';

// A server with the file of `wrs init`. Its rooms are durable, so that clients can resume after a restart.
async function startRelay(siteOrigin) {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-samples-'));
  const config = join(folder, 'wrs.toml');
  execFileSync(BINARY, ['init', folder]);
  writeFileSync(config, readFileSync(config, 'utf8').replace('[namespaces.room]\n', '$&durable = true\n'));
  const settings = {
    WRS_CONFIG: config,
    WRS_API_PORT: String(await freePort()),
    WRS_CORS_ORIGINS: siteOrigin,
    WRS_PING_INTERVAL: `${PING_INTERVAL_MS}ms`,
  };
  const apiToken = readFileSync(join(folder, 'secrets/api-token'), 'utf8').trim();
  const jwt = execFileSync(BINARY, ['--config', config, 'jwt', 'ada'], { encoding: 'utf8' }).trim();
  let node = await startNode(settings);
  const { origin, host } = new URL(node.origin);
  return {
    origin,
    jwt,
    fillIn: (code) => code.replaceAll('127.0.0.1:8080', host)
      .replace(/API-TOKEN|TOKEN|JWT|STREAM/g, (name) => ({ 'API-TOKEN': apiToken, STREAM: JOB })[name] ?? jwt),
    async post(channel, route, body) {
      const request = { method: 'POST', body, headers: { Authorization: `Bearer ${apiToken}` } };
      const response = await fetch(`${origin}/channels/${channel}/${route}`, request);
      assert.ok(response.ok, await response.text());
    },
    async restart() {
      await node.stop();
      await sleep(RETRY_MS_MAX);
      node = await startNode(settings);
      await eventually(async () => (await fetch(`${origin}/readyz`)).status, 200, WITHIN_MS);
    },
    async stop() {
      await node.stop();
      rmSync(folder, { recursive: true });
    },
  };
}

// A web site that serves the headers and body that `files` has for a path.
async function startSite() {
  const files = new Map([['/download', [{ 'Content-Type': 'application/octet-stream', 'Content-Disposition': 'attachment' }, 'text']]]);
  const server = createServer((request, response) => {
    const [headers, body] = files.get(request.url) ?? [];
    response.writeHead(body ? 200 : 404, headers).end(body);
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return { files, origin: `http://127.0.0.1:${server.address().port}`, stop: () => server.close() };
}

for (const [browserName, startBrowser] of [['Firefox', startFirefox], ['WebKit', startWebKit]]) {
  // Each test continues with the tabs of the previous one.
  describe(browserName, { timeout: SUITE_MS_MAX }, () => {
    const tabs = new Map();
    let browser;
    let relay;
    let site;
    before(async () => {
      site = await startSite();
      relay = await startRelay(site.origin);
      site.files.set('/token', [{}, relay.jwt]);
      browser = await startBrowser();
    });
    after(async () => { await browser?.close(); site?.stop(); await relay?.stop(); });

    async function open({ source, blocks, consoleOf }) {
      const all = snippets(...source).filter(({ language }) => ['js', 'html'].includes(language));
      const code = relay.fillIn(blocks.map((index) => all[index].text).join(''));
      if (consoleOf) {
        const [, path] = /127\.0\.0\.1:8080(\/\w+)[>)], and run this/.exec(section(...consoleOf));
        const tab = await browser.open(`${relay.origin}${path}`);
        await tab.run(`${RECORDER}\n${code}`);
        return tab;
      }
      const body = all[blocks[0]].language === 'html' ? code : `<script type="module">${code}</script>`;
      const page = `<!doctype html><script>${RECORDER}</script>${source === HTMX ? HTMX_SCRIPTS : ''}<a href="download">File</a>${body}`;
      const path = `/${site.files.size}`;
      site.files.set(path, [{ 'Content-Type': 'text/html; charset=utf-8' }, page]);
      return browser.open(`${site.origin}${path}`);
    }

    const shown = (name) => tabs.get(name).run(SHOWN);
    const numbers = async ({ name, format }) => (await shown(name)).flatMap((text) => format.pattern.exec(text)?.[1] ?? []).map(Number);
    const publish = ({ channel, format }, number) => relay.post(channel, 'messages', format.encode(number));

    async function publishToAll(number) {
      const onePerChannel = new Map(SAMPLES.map((sample) => [sample.channel, sample]));
      for (const sample of onePerChannel.values()) await publish(sample, number);
    }

    const expectConnected = (sample, probe) => eventually(async () => {
      await publish(sample, probe);
      // The history must not fill up with probes.
      await sleep(2000);
      return (await numbers(sample)).includes(probe);
    }, true, WITHIN_MS);

    const expectSequence = (sample, wanted) =>
      eventually(async () => (await numbers(sample)).filter((number) => number < FIRST_PROBE), wanted, WITHIN_MS);

    test('every sample receives a message', async (t) => {
      t.diagnostic(`${browserName} ${browser.version}`);
      for (const sample of SAMPLES) {
        tabs.set(sample.name, await open(sample));
        await expectConnected(sample, FIRST_PROBE);
      }
      await publishToAll(1);
      for (const sample of SAMPLES) await t.test(sample.name, () => expectSequence(sample, [1]));
    });

    test('the EventSource resumes after a click on a download', async () => {
      const sample = SAMPLES.find(({ name }) => name === 'the EventSource');
      await tabs.get(sample.name).run('document.links[0].click()');
      await sleep(1000);
      await publishToAll(2);
      await expectSequence(sample, [1, 2]);
    });

    test('the samples recover from a restart that refuses their reconnects', async (t) => {
      // An idle connection gets heartbeats, which a sample must not mistake for messages.
      await sleep(2 * PING_INTERVAL_MS);
      await relay.restart();
      await publishToAll(3);
      for (const sample of SAMPLES) {
        if (sample.resumes) await t.test(`${sample.name} resumes`, () => expectSequence(sample, [1, 2, 3]));
        if (sample.reconnects) await t.test(`${sample.name} reconnects`, () => expectConnected(sample, SECOND_PROBE));
      }
    });

    test('the README\'s job sees the end of its stream', async () => {
      await relay.post(JOB, 'close');
      await eventually(async () => (await shown('the README\'s job')).at(-1), 'The job has ended', WITHIN_MS);
    });

    test('htmx does not repeat a closed stream', async () => {
      const before = await shown('htmx\'s stream');
      const { text } = snippets(...HTMX).find(({ language }) => language === 'sh');
      assert.match(execFileSync('sh', ['-c', relay.fillIn(text)], { encoding: 'utf8', stdio: 'pipe' }), /"cursor"/);
      await sleep(2 * RETRY_MS_MAX);
      assert.deepEqual(await shown('htmx\'s stream'), before);
    });
  });
}
