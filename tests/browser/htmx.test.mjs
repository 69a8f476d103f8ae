// The manual's htmx examples, on a page of another origin. The SSE extension shows only unnamed events, and sends credentials in htmx 2.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';

const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8');
const MANUAL = read('../../examples/htmx/README.md');
const VERSIONS = {
  2: {
    example: /```html\n(<ul hx-ext[^`]*)```/,
    scripts: ['htmx-2/dist/htmx.min.js', 'htmx-ext-sse/dist/sse.min.js'],
    events: { Open: 'htmx:sseOpen', Error: 'htmx:sseError' },
  },
  4: {
    example: /```html\n(<meta name="htmx-config"[^`]*)```/,
    scripts: ['htmx.org/dist/htmx.min.js', 'htmx.org/dist/ext/hx-sse.min.js'],
    events: { Open: 'htmx:sse:after:connection', Error: 'htmx:error' },
  },
};

for (const [version, { example, scripts, events }] of Object.entries(VERSIONS)) {
  describe(`htmx ${version}`, { skip: withoutChromium }, () => {
    let browser;
    let channel;
    let node;
    let site;
    before(async () => {
      site = createServer((request, response) => {
        const script = scripts[/^\/(\d)\.js$/.exec(request.url)?.[1]];
        if (script) return response.writeHead(200, { 'Content-Type': 'text/javascript' }).end(read(`node_modules/${script}`));
        const list = example.exec(MANUAL)[1].replace('http://127.0.0.1:8080', node.origin)
          .replace('/user:ada/', `/${channel.id}/`).replace('TOKEN', channel.token);
        return response.writeHead(200, { 'Content-Type': 'text/html; charset=utf-8' }).end(`<!doctype html>
          ${list}<script src="0.js"></script><script src="1.js"></script>
          <script>
            globalThis.states = [];
            for (const [state, name] of Object.entries(${JSON.stringify(events)})) document.addEventListener(name, () => globalThis.states.push(state));
          </script>`);
      }).listen(0, '127.0.0.1');
      await once(site, 'listening');
      [node, browser] = await Promise.all([startNode({ WRS_CORS_ORIGINS: `http://*.app.localhost:${site.address().port}` }), startBrowser()]);
      channel = await node.create('pub-sub');
    });
    after(async () => { await browser?.close(); site?.close(); await node?.stop(); });

    // Chromium resolves every name below localhost to the loopback address.
    const open = async (host, state) => {
      const page = await browser.newPage();
      await page.goto(`http://${host}:${site.address().port}/`);
      await eventually(() => page.evaluate(() => globalThis.states[0]), state);
      return page;
    };

    test('a page on a listed subdomain shows every message, whatever its line ends are', async () => {
      const page = await open('shop.app.localhost', 'Open');
      for (const body of ['<li>one</li>', '<li>from\r\nWindows</li>\r\n', '<li>from\rnowhere</li>']) {
        const response = await fetch(`${node.origin}/channels/${channel.id}/messages?token=${channel.token}`, { method: 'POST', body });
        assert.equal(response.status, 200);
      }
      await eventually(() => page.locator('li').allTextContents(), ['one', 'from\nWindows', 'from\nnowhere']);
      await page.close();
    });

    test('a page on another origin cannot subscribe', async () => {
      await (await open('other.localhost', 'Error')).close();
    });
  });
}
