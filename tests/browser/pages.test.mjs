// Landing page, guide and OpenAPI page.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, before, describe, test } from 'node:test';
import { eventually, noSidewaysScroll, runInConsole, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';

describe('pages', { skip: withoutChromium }, () => {
  let node;
  let browser;
  before(async () => { [node, browser] = await Promise.all([startNode(), startBrowser()]); });
  after(async () => { await browser?.close(); await node?.stop(); });

  test('the landing page counts channels, clients and messages as they come', async () => {
    const { page, leave } = await visit(browser, node.origin, '/');
    const count = async (id) => Number(await page.textContent(`#${id}`));
    await eventually(() => page.getAttribute('#pulse', 'class'), 'pulse on');
    const [channels, clients] = [await count('count-channels'), await count('count-clients')];
    const { id, token } = await node.create('echo');
    // A client of this test: it sends ten messages a second until the page is left.
    await page.evaluate(([url, protocol]) => {
      const socket = new WebSocket(url, protocol);
      socket.onopen = () => setInterval(() => socket.send('tick'), 100);
    }, [`${node.origin.replace('http', 'ws')}/channels/${id}/connect`, `wrs.token.${token}`]);
    await eventually(() => count('count-channels'), channels + 1);
    await eventually(() => count('count-clients'), clients + 1);
    await eventually(async () => await count('rate-in') > 4 && await count('rate-out') > 4, true);
    await leave();
  });

  test('the landing page shows a lone node as the leader of its own cluster', async () => {
    const { page, leave } = await visit(browser, node.origin, '/');
    const { data } = await (await fetch(`${node.origin}/cluster`)).json();
    await eventually(() => page.locator('#cluster-nodes tr').count(), 1);
    assert.ok(await page.locator('#cluster').isVisible());
    const cells = await page.locator('#cluster-nodes td').allTextContents();
    assert.deepEqual([cells[0], cells[2], cells[4]], [data.id, 'leader', 'this node']);
    assert.match(cells[3], /^live/);

    // Without an API token there is no sign-in, and the console says which views need one.
    assert.equal(await page.locator('#sign-in, #sign-out').count(), 0);
    await page.locator('#tabs').getByRole('link', { name: 'Nodes' }).click();
    await page.locator('#view').getByText(data.id).waitFor();
    await page.locator('#view').getByRole('link', { name: 'Connections' }).click();
    await page.getByText('it needs an API token').waitFor();
    await page.locator('#tabs').getByRole('link', { name: 'Get started' }).click();
    await page.locator('#s-create').waitFor();
    await leave();
  });

  test('the landing page shows each node of a cluster and says when one is gone', async () => {
    const settings = { WRS_DRAIN_TIMEOUT: '3000' };
    const [one, two] = await Promise.all([startNode(settings), startNode(settings)]);
    try {
      const { data: first } = await (await fetch(`${one.origin}/cluster`)).json();
      const joined = await fetch(`${two.origin}/cluster/join/${first.nodes[0].address}`, { method: 'POST' });
      assert.equal(joined.status, 200, await joined.text());
      const { page, leave } = await visit(browser, one.origin, '/');
      const states = () => page.locator('#cluster-nodes td:nth-child(4)').allTextContents();
      await eventually(async () => (await states()).filter((text) => text.startsWith('live')).length, 2);
      const links = await page.locator('#cluster-nodes td:nth-child(5)').allTextContents();
      assert.ok(links.includes('this node') && links.some((text) => text.startsWith('up')), links.join());
      assert.match(await page.textContent('#cluster-words'), /^2 nodes, 2 live/);
      await two.stop();
      await eventually(async () => (await states()).length, 1);
      await leave();
    } finally {
      await two.stop();
      await one.stop();
    }
  });

  test('figures of a node that is silent look old, and say of when they are', async () => {
    const brief = await startNode();
    try {
      const { page, leave } = await visit(browser, brief.origin, '/', { width: 390, allowed: /ERR_CONNECTION_REFUSED/ });
      await eventually(() => page.getAttribute('#pulse', 'class'), 'pulse on');
      await eventually(() => page.locator('#cluster').isVisible(), true);
      const fits = await page.evaluate(() => { const { scrollWidth, clientWidth } = document.querySelector('.members'); return scrollWidth <= clientWidth; });
      assert.ok(fits, 'the cluster fits a phone');
      const look = () => page.evaluate(() => getComputedStyle(document.getElementById('count-channels')).opacity);
      const fresh = await look();
      await brief.stop();
      await eventually(() => page.getAttribute('#pulse', 'class'), 'pulse off');
      assert.match(await page.textContent('#fresh'), /not responding.* Last updated at \d/);
      assert.notEqual(await look(), fresh);
      await leave();
    } finally {
      await brief.stop();
    }
  });

  test('where the cluster is guarded, the landing page shows none and stays quiet', async () => {
    const guarded = await startNode({ WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'open+sesame/=', WRS_AUTH_RESOURCES: '*:/cluster' });
    try {
      const { page, asked, leave } = await visit(browser, guarded.origin, '/', { allowed: /401/ });
      await eventually(() => page.textContent('#count-channels'), '0');
      await eventually(() => asked.filter((url) => url.endsWith('/metrics')).length >= 2, true);
      assert.ok(!await page.locator('#cluster').isVisible());
      assert.equal(asked.filter((url) => url.endsWith('/cluster')).length, 1);
      await leave();
    } finally {
      await guarded.stop();
    }
  });

  test('the first steps on the landing page work as they stand', async () => {
    const { page, leave } = await visit(browser, node.origin, '/', { permissions: ['clipboard-read', 'clipboard-write'] });
    const request = await page.textContent('#s-create');
    assert.match(request, new RegExp(`curl -X POST ${node.origin}/channels `));
    const body = /-d '(.*)'/.exec(request)[1];
    const answer = await fetch(`${node.origin}/channels`, { method: 'POST', body, headers: { 'Content-Type': 'application/json' } });
    assert.equal(answer.status, 201);
    const { data, token } = await answer.json();
    const script = (await page.textContent('#s-js')).replace('ID', data.id).replace('TOKEN', token);
    const heard = await page.evaluate(`new Promise((done) => { ${script.replace('console.log', 'done')} })`);
    assert.equal(heard, 'hello');

    // The same channel without a WebSocket: what the shell sends, the page hears, and it is read again later.
    const fill = (text) => text.replaceAll('ID', data.id).replaceAll('TOKEN', token);
    const events = fill(await page.textContent('#s-events'));
    const [send, read] = fill(await page.textContent('#s-plain')).split('\n').map((line) => /'(http[^']*)'/.exec(line)[1]);
    const streamed = page.evaluate(`new Promise((done) => {
      ${events.replace('console.log(event.data)', '{ events.close(); done(event.data); }')}
      events.addEventListener('wrs.open', () => fetch('${send}', { method: 'POST', body: '<i>streamed</i>' }));
    })`);
    assert.equal(await streamed, '<i>streamed</i>');
    assert.deepEqual((await (await fetch(read)).json()).data.map((message) => message.data), ['hello', '<i>streamed</i>']);
    assert.equal(await page.getByRole('link', { name: 'Compare the transports' }).getAttribute('href'), 'client#ways');
    await page.click('[data-copy=s-delete]');
    await eventually(() => page.textContent('[data-copy=s-delete]'), 'Copied');
    assert.equal(await page.evaluate(() => navigator.clipboard.readText()), `curl -X DELETE ${node.origin}/channels/ID`);
    await leave();
  });

  test('where an API token is asked for, the first steps carry it', async () => {
    for (const rules of ['manage', '']) {
      const guarded = await startNode({ WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'open-sesame', WRS_AUTH_RESOURCES: rules });
      try {
        const { page, leave } = await visit(browser, guarded.origin, rules ? '/' : '/?auth=open-sesame', { allowed: /status of 401/ });
        const env = { ...process.env, WRS_AUTH_TOKEN: 'open-sesame' };
        let [id, token] = ['', ''];
        const step = async (name) => (await page.textContent(name)).replaceAll('API-TOKEN', 'open-sesame').replaceAll('/ID', `/${id}`).replaceAll('TOKEN\'', `${token}'`)
          .replaceAll('TOKEN&', `${token}&`);
        const run = async (name) => execFileSync('bash', ['-c', await step(name)], { env, encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] });
        ({ token, data: { id } } = JSON.parse(await run('#s-create')));
        const script = await step('#s-js');
        assert.equal(await page.evaluate(`new Promise((done) => { ${script.replace('console.log', 'done')} })`), 'hello');
        assert.match(await run('#s-plain'), /"cursor".*"data":"hello"/);
        const events = (await step('#s-events')).replace('events.onmessage', 'events.onopen');
        assert.equal(await page.evaluate(`new Promise((done) => { ${events.replace('console.log(event.data)', 'done(event.type)')} })`), 'open');
        assert.match(await run('#s-delete'), /was deleted/);
        await leave();
      } finally {
        await guarded.stop();
      }
    }
  });

  test('the OpenAPI page shows every operation, and executes a request and a stream', async () => {
    const { page, asked, leave } = await visit(browser, node.origin, '/docs');
    await page.waitForSelector('.opblock');
    const document = await (await fetch(`${node.origin}/openapi.json`)).json();
    const operations = Object.values(document.paths).flatMap((item) => ['get', 'post', 'put', 'patch', 'delete'].filter((method) => item[method]));
    assert.equal(await page.locator('.opblock').count(), operations.length);
    assert.equal(await page.locator('.errors-wrapper').count(), 0);
    for (const name of ['createChannel', 'connect']) await page.click(`#operations-channels-${name} .opblock-summary-control`);
    await page.click('#operations-channels-createChannel .execute');
    const status = page.locator('#operations-channels-createChannel .live-responses-table .response .response-col_status');
    await eventually(async () => (await status.first().textContent()).trim(), '201');
    assert.ok(asked.some((url) => url.endsWith('/docs/swagger-ui-bundle.js')));

    const publish = page.locator('.opblock[id$=-sendMessage]');
    await publish.locator('.opblock-summary-control').click();
    assert.equal(await publish.locator('tr[data-param-name]').first().getAttribute('data-param-name'), 'id');
    assert.equal(await publish.locator('tr[data-param-name=id] .parameter__type').textContent(), 'string');

    const { id, token } = await node.create('pub-sub', { history: true });
    await fetch(`${node.origin}/channels/${id}/messages?token=${token}`, { method: 'POST', body: 'stored' });
    await page.evaluate(() => {
      const { setTimeout } = window;
      window.setTimeout = (run, ms) => setTimeout(run, ms === 5000 ? 500 : ms);
    });
    await page.route('**/events?*', (route) => route.continue({ url: `${route.request().url()}&token=${token}` }));
    const stream = page.locator('.opblock[id$=-listenToEvents]');
    await stream.locator('.opblock-summary-control').click();
    for (const [name, value] of [['id', id], ['since', 'all']]) await stream.locator(`tr[data-param-name=${name}] input`).fill(value);
    await stream.locator('.execute').click();
    await stream.locator('.live-responses-table').getByText('data: stored').waitFor();

    // The dark scheme inverts the light colors.
    const colors = () => page.$$eval('#swagger-ui a', (links) => links.map((link) => getComputedStyle(link).color));
    const light = await colors();
    await page.emulateMedia({ colorScheme: 'dark' });
    assert.deepEqual(await colors(), light);
    await leave();
  });

  test('no page scrolls sideways on a phone, and each follows the colours of the system', async () => {
    for (const path of ['/', '/client', '/readme', '/docs']) {
      const { page, leave } = await visit(browser, node.origin, path, { width: 360, height: 740 });
      if (path === '/docs') await page.waitForSelector('.opblock');
      const papers = [];
      for (const colorScheme of ['light', 'dark']) {
        await page.emulateMedia({ colorScheme });
        assert.ok(await noSidewaysScroll(page), `${path} is wider than the screen`);
        papers.push(await page.evaluate(() => getComputedStyle(document.body).backgroundColor));
      }
      await leave();
      assert.notEqual(papers[0], papers[1], path);
    }
  });

  test('every page runs under a policy without exceptions, which lets the developer console import wrs.js', async () => {
    for (const path of ['/', '/client', '/readme', '/readme/', '/docs']) {
      const { page, response, leave } = await visit(browser, node.origin, path);
      const headers = response.headers();
      assert.match(headers['content-security-policy'], /^default-src 'none'; script-src /, path);
      assert.doesNotMatch(headers['content-security-policy'], /unsafe|\*|https?:/, path);
      assert.equal(headers['x-content-type-options'], 'nosniff', path);
      assert.equal(headers['referrer-policy'], 'no-referrer', path);
      const names = (await response.headersArray()).map(({ name }) => name.toLowerCase());
      assert.equal(new Set(names).size, names.length, `${path} gives a header twice: ${names}`);
      assert.equal(await runInConsole(page, `typeof (await import('${node.origin}/wrs.js')).connect`), 'function', path);
      await leave();
    }
  });

  test('the policy allows no other script of the node', async () => {
    for (const path of ['/', '/client', '/readme']) {
      const { page, leave } = await visit(browser, node.origin, path, { allowed: /Content Security Policy/ });
      const violation = await runInConsole(page, `await new Promise((done) => {
        document.addEventListener('securitypolicyviolation', ({ blockedURI }) => done(blockedURI));
        import('./docs/swagger-ui-bundle.js').then(() => done('loaded'), () => {});
      })`);
      assert.equal(violation, `${node.origin}/docs/swagger-ui-bundle.js`, path);
      await leave();
    }
  });

  test('where everything is guarded, a page asked for with the token in its address works', async () => {
    const guarded = await startNode({ WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'open+sesame/=' });
    const auth = `?auth=${encodeURIComponent('open+sesame/=')}`;
    try {
      assert.equal((await fetch(`${guarded.origin}/`)).status, 401);
      const landing = await visit(browser, guarded.origin, `/${auth}`);
      await eventually(() => landing.page.textContent('#count-channels'), '0');
      await landing.page.locator('#tabs').getByRole('link', { name: 'Connections' }).click();
      await landing.page.getByText('No client is connected.').waitFor();
      await landing.leave();
      const docs = await visit(browser, guarded.origin, `/docs${auth}`);
      await docs.page.waitForSelector('.opblock');
      await docs.page.click('#operations-channels-listChannels .opblock-summary-control');
      await docs.page.click('#operations-channels-listChannels .execute');
      const status = docs.page.locator('.live-responses-table .response .response-col_status');
      await eventually(async () => (await status.first().textContent()).trim(), '200');
      await docs.leave();
    } finally {
      await guarded.stop();
    }
  });

  test('a node that is open to everyone warns of it, one on loopback does not', async () => {
    const quiet = await visit(browser, node.origin, '/');
    assert.equal(await quiet.page.locator('.warning').count(), 0);
    await quiet.leave();
    const open = await startNode({ WRS_BIND: '0.0.0.0', WRS_AUTH: 'false' });
    try {
      const loud = await visit(browser, open.origin, '/');
      assert.ok(await loud.page.locator('.warning').isVisible());
      await loud.leave();
    } finally {
      await open.stop();
    }
  });
});
