// Every page behind a real nginx: at the root of a name and below a path, by http and by https. `visit` fails a test whose page asks
// for anything outside the service's own path.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, runInConsole, startBrowser, visit, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNginx, withoutNginx } from './nginx.mjs';
import { startNode } from './node_of_wrs.mjs';

const PAGES = ['/', '/client', '/readme', '/docs'];
const PLACES = [['/', false], ['/relay/', false], ['/', true], ['/relay/', true]];

describe('pages behind nginx', { skip: withoutChromium || withoutNginx }, () => {
  let node;
  let browser;
  before(async () => { [node, browser] = await Promise.all([startNode({ WRS_BROWSER_ONLY: 'true' }), startBrowser()]); });
  after(async () => { await browser?.close(); await node?.stop(); });

  for (const [path, tls] of PLACES) {
    describe(`${tls ? 'https' : 'http'} at ${path}`, () => {
      let nginx;
      let service;
      const open = (of, more = {}) => visit(browser, service, of, { ignoreHTTPSErrors: tls, ...more });
      before(async () => { nginx = await startNginx(node, path, { tls }); service = nginx.service; });
      after(async () => { await nginx?.stop(); });

      // Opens one of `PAGES`, and checks that it leads to all others and to everything that it names.
      async function openAndCheckLinks(from, more) {
        const opened = await open(from, more);
        const links = await opened.page.$$eval('.top a, main a:not([href^="#"], .page [href^="https://"]):not(#swagger-ui a)', (found) => found.map((link) => link.href));
        assert.deepEqual([...new Set(links.slice(0, 5))], PAGES.map((to) => `${service}${to}`), from);
        for (const link of new Set(links)) {
          const status = await opened.page.evaluate(async (url) => (await fetch(url)).status, link);
          assert.ok([200, 201].includes(status), `${from} leads to ${link}, which is ${status}`);
        }
        return opened;
      }

      test('the start page counts, and its first steps name this address', async () => {
        const { page, leave } = await openAndCheckLinks('/');
        await eventually(() => page.getAttribute('#pulse', 'class'), 'pulse on');
        await eventually(() => page.locator('#cluster-nodes tr').count(), 1);
        assert.match(await page.textContent('#s-create'), new RegExp(`curl -X POST ${service}/channels `));
        const { id, token } = await node.create('pub-sub');
        const script = (await page.textContent('#s-js')).replace('ID', id).replace('TOKEN', token);
        assert.equal(await page.evaluate(`new Promise((done) => { ${script.replace('console.log', 'done')} })`), 'hello');
        assert.equal(await runInConsole(page, `typeof (await import('${service}/wrs.js')).connect`), 'function');
        await leave();
      });

      test('the test client creates a channel, talks on it, links to it and deletes it', async () => {
        // The page polls its channel, and a poll can overlap the deletion.
        const allowed = new RegExp(`status of 404 .* at ${service}/channels/[0-9A-F-]+(\\?.*)?$`);
        const { page, leave } = await openAndCheckLinks('/client', { allowed, permissions: ['clipboard-read', 'clipboard-write'] });
        await page.selectOption('#pattern', 'pub-sub');
        await page.getByRole('button', { name: 'Create channel' }).click();
        await eventually(() => page.locator('.card[data-state=open]').count(), 3);
        await page.locator('.card .send').first().click();
        await eventually(() => page.locator('#spread .count').allTextContents(), ['1', '1', '1']);
        await page.click('#copy-link');
        await eventually(() => page.textContent('#copy-link'), 'Copied');
        const link = await page.evaluate(() => navigator.clipboard.readText());
        assert.ok(link.startsWith(`${service}/client#id=`), link);
        const other = await open(link.slice(service.length));
        await eventually(() => other.page.locator('.card[data-state=open]').count(), 1);
        await other.leave();
        await page.click('#delete');
        await page.getByRole('button', { name: 'Delete', exact: true }).click();
        await eventually(() => page.locator('.card[data-state=bad]').count(), 3);
        await leave();
      });

      test('the examples of the guide name this address', async () => {
        const { page, leave } = await openAndCheckLinks('/readme');
        const examples = (await page.evaluate(() => [...document.querySelectorAll('.page:not([data-verbatim]) code')].map((code) => code.textContent))).join('\n');
        assert.ok(examples.includes(`curl ${service}/channels -d`), examples.slice(0, 400));
        assert.ok(examples.includes(`'${service.replace('http', 'ws')}/channels/`));
        assert.ok(!examples.includes(new URL(node.origin).host));
        await leave();
      });

      test('the OpenAPI page executes a request', async () => {
        const { page, leave } = await openAndCheckLinks('/docs');
        await page.waitForSelector('.opblock');
        await page.click('#operations-channels-createChannel .opblock-summary-control');
        await page.click('#operations-channels-createChannel .execute');
        const result = page.locator('#operations-channels-createChannel .live-responses-table .response .response-col_status');
        await eventually(async () => (await result.first().textContent()).trim(), '201');
        const asked = await page.locator('#operations-channels-createChannel .request-url').textContent();
        assert.ok(asked.endsWith(`${service}/channels`), asked);
        await leave();
      });
    });
  }

  test('an EventSource of another origin resumes after nginx could not reach the node', async () => {
    const gate = await openGate(node);
    const nginx = await startNginx(gate, '/relay/');
    const { id, token } = await node.create('pub-sub', { history: true });
    const page = await browser.newPage();
    try {
      gate.isDown = true;
      await page.goto(`${node.origin}/healthz`);
      await page.evaluate((url) => new Promise((done) => {
        globalThis.heard = [];
        const events = new EventSource(url);
        events.onmessage = ({ data }) => globalThis.heard.push(data);
        events.onerror = done;
      }), `${nginx.service}/channels/${id}/events?since=all&token=${token}`);
      assert.equal((await fetch(`${nginx.service}/channels/${id}/messages`, { method: 'POST' })).status, 502);
      gate.isDown = false;
      await fetch(`${node.origin}/channels/${id}/messages?token=${token}`, { method: 'POST', body: 'meanwhile' });
      await eventually(() => page.evaluate(() => globalThis.heard), ['meanwhile']);
    } finally {
      await page.close();
      await nginx.stop();
      await gate.close();
    }
  });

  test('a slash too many or too few in the address is put right without a word', async () => {
    // This location hands on its bare name as well, as proxies do that take a prefix off.
    const nginx = await startNginx(node, '/relay');
    const { origin } = new URL(nginx.service);
    try {
      for (const [asked, shown] of [['/relay', '/relay/'], ['/relay/client/', '/relay/client'], ['/relay/readme//?a=b#channels', '/relay/readme?a=b#channels']]) {
        const { page, leave } = await visit(browser, origin, asked);
        assert.equal(page.url(), `${origin}${shown}`);
        assert.equal(await page.evaluate(() => document.querySelector('.top a[href=docs]').href), `${nginx.service}/docs`);
        await leave();
      }
    } finally {
      await nginx.stop();
    }
  });
});
