// The manual at /readme in a browser: navigation, search, highlighting, and its layout on a phone.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { eventually, isInSight, noSidewaysScroll, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';

const shown = (page) => page.$$eval('.page:not([hidden])', (pages) => pages.map(({ id }) => id));
const isNearTop = (page, id) => page.evaluate((wanted) => {
  const { top } = document.getElementById(wanted).getBoundingClientRect();
  return top >= 0 && top < innerHeight / 2;
}, id);

// Types each query, and returns the target of its first result. This is much faster than a round trip for each.
const firstResults = (page, queries) => page.$eval('#search', (input, texts) => texts.map((value) => {
  Object.assign(input, { value }).dispatchEvent(new Event('input'));
  return document.querySelector('#results a')?.hash.slice(1);
}), queries);

describe('the manual', { skip: withoutChromium }, () => {
  let node;
  let browser;
  before(async () => { [node, browser] = await Promise.all([startNode(), startBrowser()]); });
  after(async () => { await Promise.all([browser?.close(), node?.stop()]); });

  test('shows one page at a time, and follows links and the back button', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    assert.deepEqual(await shown(page), ['quickstart']);
    await page.click('.contents a[href="#subscribe"]');
    await page.click('.contents a[href="#subscribe/close-codes"]');
    await eventually(() => isNearTop(page, 'subscribe/close-codes'), true);
    assert.deepEqual([await shown(page), await page.title()], [['subscribe'], 'Subscribe to one channel · wrs']);
    await page.goBack();
    await page.goBack();
    await eventually(() => shown(page), ['quickstart']);
    const links = await page.$$eval('.prose a:not([href^="#"], [href^="https://"])', (found) => found.map((link) => link.href));
    assert.ok(links.length >= 3);
    for (const link of links) assert.equal((await fetch(link)).status, 200, link);
    await leave();
  });

  test('returns to the reading position', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme#workers');
    const position = async () => [await shown(page), await page.evaluate(() => Math.round(window.scrollY))];
    const link = page.locator('#workers a[href="#queue-operations/find-out-why-a-task-failed"]').last();
    await link.scrollIntoViewIfNeeded();
    const reading = await position();
    assert.ok(reading[1] > 1000);
    await link.click();
    // A section of a hidden page counts as near the top.
    await eventually(() => shown(page), ['queue-operations']);
    await eventually(() => isNearTop(page, 'queue-operations/find-out-why-a-task-failed'), true);
    await page.evaluate(() => window.scrollTo(0, 300));
    await eventually(() => page.evaluate(() => history.state?.scrollY), 300);
    await page.goBack();
    await eventually(position, reading);
    await page.goForward();
    await eventually(position, [['queue-operations'], 300]);
    await leave();
  });

  test('says that an anchor is wrong, and opens its page if there is one', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme#nothing');
    assert.match(await page.textContent('#missing'), /no section “nothing”/);
    for (const [hash, name, isWrong] of [['queues/renamed', 'queues', true], ['expiry', 'expiry', false]]) {
      await page.evaluate((id) => { location.hash = id; }, hash);
      await eventually(async () => [await shown(page), await isInSight(page, '#missing')], [[name], isWrong]);
    }
    await leave();
  });

  test('keeps the search box in sight, and the Copy buttons off the code', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme#changelog', { width: 1366, height: 660 });
    assert.ok(await isInSight(page, '#search') && await isInSight(page, '.contents .current > a'));
    const covered = await page.$$eval('.page', (pages) => {
      for (const one of pages) one.hidden = false;
      return [...document.querySelectorAll('.holder')].filter((holder) => (
        holder.querySelector('button').getBoundingClientRect().bottom > holder.querySelector('code').getBoundingClientRect().top)).length;
    });
    assert.equal(covered, 0);
    await page.fill('#search', 'queue');
    await page.locator('#results a').last().scrollIntoViewIfNeeded();
    assert.ok(!await isInSight(page, '#results a'));
    await page.fill('#search', 'token');
    assert.equal(await page.$eval('#results', ({ scrollTop }) => scrollTop), 0, 'a new search shows its best results');
    await page.setViewportSize({ width: 390, height: 740 });
    await page.fill('#search', 'webhook');
    await page.press('#search', 'Enter');
    await eventually(() => shown(page), ['webhooks']);
    assert.ok(await isInSight(page, '#search') && await isInSight(page, '#webhooks h1'));
    await leave();
  });

  test('ranks the right page first in a search', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    const expected = {
      reconnect: 'history', expire: 'expiry', persist: 'durability', 'server-sent events': 'subscribe', webhook: 'webhooks', publish: 'publish',
      llm: 'guide-stream', tutorial: 'tutorial', test: 'testing', testing: 'testing', CORS: 'configuration', cors: 'configuration', rails: 'clients',
      php: 'examples', vue: 'views', svelte: 'views', useChat: 'guide-stream', logout: 'users', cron: 'schedules', pause: 'queue-operations',
      django: 'django', security: 'security', changelog: 'changelog', upgrade: 'production', 'private channel': 'users', 'private channels': 'users',
      'let users add tasks': 'examples', 'run multiple servers': 'scaling',
      quorum: 'cluster', 'two nodes down': 'cluster', 'clock skew': 'cluster', 'job timeout': 'workers', 'out of memory': 'limits',
      'dead letter': 'queue-operations', docker: 'install', kuber: 'deployment', bullmq: 'guide-migrate', 'pg-boss': 'guide-migrate', keycloak: 'providers',
    };
    for (const [word, name] of Object.entries(expected)) {
      await page.fill('#search', word);
      await page.press('#search', 'Enter');
      await eventually(() => shown(page), [name]);
    }
    // A word that is not in the page's title leads to its section.
    assert.match(await page.locator(':target').textContent(), /Keycloak/);
    // "CORS" without its last letter is the start of "correct", which is in a heading of the page on feeds.
    await page.fill('#search', 'cors');
    assert.equal(await page.locator('#results a[href^="#feeds"]').count(), 0);
    await page.fill('#search', 'xyzzy (');
    assert.equal(await page.textContent('#results'), 'No results');
    await page.fill('#search', '');
    assert.ok(await page.isVisible('#outline'));
    await leave();
  });

  test('finds the section that answers a question, and names its part', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    assert.deepEqual(await page.locator('#outline h3').allTextContents(), ['Learn', 'Guides', 'Reference']);
    const expected = {
      // This is not the plural of "http".
      https: 'configuration/https',
      'How do I change the port?': 'configuration/change-the-port',
      'How do I send a message?': 'quickstart/send-a-message-as-a-user',
      'Do messages survive a restart?': 'durability/what-survives-a-restart',
      // No page has the last word.
      'How do I see who is online, xyzzy?': 'presence/show-who-is-online',
      // The reference has a section with the same heading.
      'run a worker': 'queues/run-a-worker',
    };
    for (const [question, id] of Object.entries(expected)) {
      await page.fill('#search', question);
      const first = page.locator('#results a').first();
      assert.equal(await first.getAttribute('href'), `#${id}`, question);
      assert.match(await first.locator('small').textContent(), /^Learn/);
    }
    await leave();
  });

  test('understands other words for what the manual describes', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    const expected = [
      ['urgent job', /priorit/], ['jump the queue', /priorit/], ['golang', /^clients/], ['license', /licenses$/], ['licence', /licenses$/],
      ['how do I log in', /log-?in|sign-in|token/], ['log out', /log-?out/], ['k8s', /kubernetes/],
    ];
    const found = await firstResults(page, expected.map(([query]) => query));
    for (const [at, [query, id]] of expected.entries()) assert.match(found[at] ?? '', id, query);
    await leave();
  });

  test('finds the row of an error code, a setting or a metric, and shows it marked', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    const { components } = await (await fetch(`${node.origin}/openapi.json`)).json();
    const codes = components.schemas.Problem.properties.code.enum;
    assert.deepEqual(await firstResults(page, codes), codes.map((code) => `errors/row/${code}`));
    const names = ['WRS_MAX_CHANNELS', '--max-channels', 'max-channels', '-p', 'wrs_clients', 'schedules'];
    const setting = 'settings/row/WRS_MAX_CHANNELS';
    assert.deepEqual(await firstResults(page, names), [setting, setting, setting, 'settings/row/WRS_API_PORT', 'metrics/row/wrs_clients', 'schedules']);
    const marked = async () => await page.locator('tr.marked').count() === 1 && await isInSight(page, 'tr.marked') && page.textContent('tr.marked code');
    // The last is in a table that was written by hand.
    for (const [query, name] of [['too-many-schedules', 'too-many-schedules'], ['data-dir', 'WRS_DATA_DIR'], ['tunnel-failed', 'tunnel-failed']]) {
      await page.fill('#search', query);
      await page.press('#search', 'Enter');
      await eventually(marked, name);
    }
    await page.goto('about:blank');
    await page.goto(`${node.origin}/readme#errors/row/queue-full`);
    await eventually(marked, 'queue-full');
    await leave();
  });

  test('shows its lists without saying that they are somewhere else', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    for (const name of ['settings', 'errors', 'metrics']) {
      assert.ok(await page.locator(`#${name} tbody tr`).count() > 60, name);
      assert.doesNotMatch(await page.textContent(`#${name}`), /\/readme#|in the repository|CONTRIBUTING/i);
    }
    await leave();
  });

  test('names the path of each file that only the repository has', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme#recovery');
    assert.match(await page.innerText('#recovery'), /deploy\/kubernetes\/README\.md/);
    const paths = await page.locator('.location', { hasText: 'in the repository' }).locator('code').allTextContents();
    assert.ok(paths.length > 10);
    assert.deepEqual(paths.filter((path) => !existsSync(new URL(`../../${path}`, import.meta.url))), []);
    await leave();
  });

  test('shows every column of its tables on a laptop', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme', { width: 1280 });
    const faults = await page.$$eval('.page', (pages) => {
      for (const one of pages) one.hidden = false;
      const isCut = (holder) => holder.scrollWidth > holder.clientWidth;
      const isCramped = (holder) => holder.closest('#settings') && holder.querySelector('th:last-child').offsetWidth < holder.clientWidth * 0.4;
      return [...document.querySelectorAll('.scroll')].filter((holder) => isCut(holder) || isCramped(holder))
        .map((holder) => `${holder.closest('.page').id}: ${holder.textContent.slice(0, 60)}`);
    });
    assert.deepEqual(faults, []);
    await leave();
  });

  test('reaches the specification through links, and leaves it out of the navigation', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme#expiry');
    assert.equal(await page.locator('#outline a[href^="#spec/"]').count(), 0);
    await page.click('#expiry a[href="#spec/expiry/expiry-after-a-failure"]');
    await eventually(() => shown(page), ['spec/expiry']);
    assert.equal(await page.title(), 'Exact rules of expiry · wrs');
    assert.equal(await page.locator(':target').evaluate((heading) => getComputedStyle(heading, '::before').content), '"Specification"');
    assert.equal(await page.locator('#outline .current').count(), 0);
    await page.click('.page:not([hidden]) a[href="#expiry"]');
    await eventually(() => shown(page), ['expiry']);
    await leave();
  });

  test('lists the specification last in a search', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme');
    // Each query is a heading that only the specification has, so its section would otherwise rank first.
    const expected = {
      'Uploads over HTTP/2': 'spec/limits/uploads-over-http2',
      'When a thread stalls': 'spec/relays/when-a-thread-stalls',
    };
    for (const [query, id] of Object.entries(expected)) {
      await page.fill('#search', query);
      const targets = await page.$$eval('#results a', (links) => links.map(({ hash }) => hash.slice(1)));
      const start = targets.findIndex((target) => target.startsWith('spec/'));
      assert.ok(start > 0, query);
      assert.equal(targets[start], id);
      assert.deepEqual(targets.slice(start).filter((target) => !target.startsWith('spec/')), []);
      assert.match(await page.locator('#results small').last().textContent(), /^Specification/);
    }
    await leave();
  });

  test('highlights code, and changes only its port', async () => {
    const plain = await visit(browser, node.origin, '/readme', { javaScriptEnabled: false });
    const source = await plain.page.locator('pre code').allTextContents();
    assert.ok(await plain.page.isVisible('#webhooks'), 'without scripts, every page is shown');
    await plain.leave();
    const { page, leave } = await visit(browser, node.origin, '/readme');
    const samples = await page.locator('pre code').allTextContents();
    const withDefaultPort = (texts) => texts.map((text) => text.replaceAll(node.port, '8080'));
    assert.deepEqual(withDefaultPort(samples), withDefaultPort(source));
    assert.deepEqual(await page.locator('.page:not(#changelog, #settings, #command-options) pre', { hasText: '127.0.0.1:8080' }).allTextContents(), []);
    assert.ok(await page.getByText(`pass “--port ${node.port}”`).isVisible());
    assert.ok(await page.locator('#concepts > pre.diagram').count() > 0, 'a diagram has no button to copy it');
    const languages = (selector) => page.$$eval(selector, (all) => [...new Set(all.map(({ dataset }) => dataset.language))].filter(Boolean).sort());
    assert.deepEqual(await languages('pre code:has(span)'), (await languages('pre code')).filter((language) => language !== 'text'));
    await leave();
  });

  test('fits a phone on every page', async () => {
    const { page, leave } = await visit(browser, node.origin, '/readme', { width: 390, height: 844 });
    for (const name of await page.$$eval('.page', (pages) => pages.map(({ id }) => id))) {
      if (name.startsWith('spec/')) {
        await page.evaluate((id) => { location.hash = id; }, name);
      } else {
        await page.click('.contents summary');
        await page.click(`.contents a[href="#${name}"]`);
      }
      await eventually(() => shown(page), [name]);
      assert.ok(!await page.isVisible('#outline'), 'the menu closes');
      assert.ok(await noSidewaysScroll(page), name);
      const wide = await page.$$eval(`[id="${name}"] :is(.scroll, .diagram)`, (all) => all
        .filter((block) => block.scrollWidth > block.clientWidth).map((block) => block.textContent.slice(0, 60)));
      assert.deepEqual(wide, [], name);
      const isCovered = await page.$$eval(`[id="${name}"] .holder`, (all) => all.map((holder) => {
        const lines = document.createRange();
        lines.selectNodeContents(holder.querySelector('code'));
        return holder.querySelector('button').getBoundingClientRect().bottom > lines.getBoundingClientRect().top;
      }));
      assert.ok(!isCovered.includes(true), `a button covers an example of ${name}`);
    }
    await leave();
  });
});
