// Work queues and durable channels in the console and in wrs.js, and the examples that use them.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { eventually, noSidewaysScroll, startBrowser, visit, withoutChromium } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';
import { freePort } from './ports.mjs';
import { PATIENCE_MS } from './users.mjs';

const API_TOKEN = '0123456789abcdef0123456789abcdef';
const MARKUP = '<img src=x onerror="document.title=1"><b>&amp;</b>';

const example = (path) => fileURLToPath(new URL(`../../examples/${path}`, import.meta.url));
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const environment = (more) => ({
  ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('WRS_'))), WRS_BIN: BINARY, ...more,
});

describe('work queues and durable channels', { concurrency: true }, () => {
  let browser;
  before(async () => { if (!withoutChromium) browser = await startBrowser(); });
  after(async () => { await browser?.close(); });

  test('the agent example survives a crash and a reload, and its answers are retried, stopped and given up', { skip: withoutChromium }, async (t) => {
    const port = await freePort();
    const child = spawn(example('token-stream/start'), { env: environment({ STREAM_PORT: String(port), STREAM_TOKEN_SECONDS: '0.02' }) });
    const closed = once(child, 'close');
    t.after(async () => { child.kill(); await closed; });
    let output = '';
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => { output += chunk; });
    await soon(() => fetch(`http://127.0.0.1:${port}/`).then(({ ok }) => ok, () => output), true);

    const page = await browser.newPage();
    page.setDefaultTimeout(PATIENCE_MS);
    const answerTo = (prompt) => execFileSync('python3', [example('token-stream/generator.py'), prompt], { encoding: 'utf8' }).trimEnd();
    const wanted = answerTo('Why?');
    const ask = async (prompt) => {
      await page.getByLabel('Prompt').fill(prompt);
      await page.getByRole('button', { name: 'Ask' }).click();
      await page.getByRole('heading', { name: prompt }).waitFor();
    };
    const shown = () => Promise.all(['.answer', '.state'].map((part) => page.locator(part).first().textContent()));
    await page.goto(`http://127.0.0.1:${port}/`);
    await ask('Why?');
    await page.locator('.answer:not(:empty)').waitFor();
    await page.reload();
    await page.locator('.answer:not(:empty)').waitFor();
    const restarted = page.waitForResponse('**/crash');
    await page.getByRole('button', { name: 'Kill and restart wrs' }).dispatchEvent('click');
    assert.ok((await restarted).ok());
    await soon(shown, [wanted, 'The answer is complete.']);
    await page.reload();
    await soon(shown, [wanted, 'The answer is complete.']);

    for (const prompt of ['flaky', 'broken', 'unwanted']) await ask(prompt);
    await page.getByRole('button', { name: 'Stop' }).first().click();
    const states = ['The answer was stopped.', 'The answer has failed. The model is not available.', 'The answer is complete.', 'The answer is complete.'];
    await soon(() => page.locator('.state').allTextContents(), states);
    assert.equal(await page.locator('.answer').nth(2).textContent(), answerTo('flaky'));
  });

  test('a page adds tasks, and an operator adds, cancels, retries and discards them', { skip: withoutChromium }, async (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-queues-'));
    const node = await startNode({ WRS_DATA_DIR: folder, WRS_AUTH: 'true', WRS_AUTH_TOKEN: API_TOKEN, WRS_AUTH_RESOURCES: 'manage' });
    t.after(async () => { await node.stop(); rmSync(folder, { recursive: true }); });
    await soon(async () => (await fetch(`${node.origin}/readyz`)).status, 200);
    const call = async (method, path, body, headers) => (await fetch(`${node.origin}/channels/${path}`, {
      method, body, headers: { Authorization: `Bearer ${API_TOKEN}`, ...headers },
    })).json();
    const { token } = await call('PUT', 'jobs:mail', '{"pattern":"work-queue"}');
    await call('PUT', 'log:1', '{"pattern":"pub-sub","durable":true}');
    await call('POST', 'jobs:mail/messages', MARKUP, { 'WRS-User': MARKUP, 'WRS-Name': 'welcome' });

    const producer = await browser.newPage({ bypassCSP: true });
    await producer.goto(`${node.origin}/healthz`);
    await producer.evaluate(async (token) => {
      const connection = (await import('/wrs.js')).connect('/');
      await connection.publish('jobs:mail', 'later', { token, delay: '1h' });
      const { group } = await connection.publish('jobs:mail', 'grouped', { token, delay: '1h', group: 'g' });
      if (group !== 'g') throw new Error('The receipt has no group.');
      for (const [data, delay] of [['ambiguous', 600], [{ to: new Set(['ada']) }, '1h']]) {
        const error = await connection.publish('jobs:mail', data, { token, delay }).catch((error) => error);
        if (!(error instanceof TypeError)) throw new Error('A mistake was published.');
      }
      // A page of dead letters ends after the first of these.
      for (const letter of 'xy') await connection.publish('jobs:mail', letter.repeat(300000), { token });
      connection.close();
    }, token);
    for (let count = 0; count < 3; count++) {
      const { data: [{ lease }] } = await call('POST', 'jobs:mail/leases');
      await call('POST', `jobs:mail/leases/${lease}/nack?dead=true`, count ? '' : JSON.stringify({ error: MARKUP }));
    }

    const { page, leave } = await visit(browser, node.origin, '/', { allowed: /status of 401/ });
    page.setDefaultTimeout(PATIENCE_MS);
    await page.getByLabel('API token').fill(API_TOKEN);
    await page.keyboard.press('Enter');
    await page.locator('#tabs').getByRole('link', { name: 'Channels' }).click();
    await soon(() => page.locator('td[data-title="Features"] .badge').allTextContents(), ['durable', '3 dead', 'history', 'durable']);
    await page.locator('#tabs').getByRole('link', { name: 'Queues' }).click();
    await soon(() => page.getByRole('table', { name: 'Queues' }).locator('td').allTextContents(), ['jobs:mail', 'none', '0', '2', '0', '0', '3', '–']);
    await page.getByRole('link', { name: '3 dead letters in jobs:mail' }).click();
    await page.getByRole('table', { name: 'Dead tasks' }).waitFor();
    const counts = () => page.locator('.states .count').allTextContents();
    const select = (state) => page.getByRole('group', { name: 'State' }).getByRole('button', { name: state }).click();
    const firstTask = async () => (await page.locator('td[data-title="Task"]').first().textContent()).replace(/Failed [\w ,:]+$/, '');
    const change = async (button, action) => {
      await page.getByRole('button', { name: button }).first().click();
      await page.getByRole('dialog').getByRole('button', { name: action }).click();
      await page.getByRole('dialog').waitFor({ state: 'detached' });
    };
    await page.getByRole('button', { name: 'Add a task' }).click();
    await page.getByLabel('Data').fill('added');
    await page.getByRole('dialog').getByLabel('Group').fill('g');
    await page.keyboard.press('Enter');
    await soon(counts, ['0', '2', '1', '0', '3']);
    await select('Blocked');
    await soon(firstTask, 'added');
    await change(/^Cancel task/, 'Cancel this task');
    await select('Delayed');
    await page.getByLabel('Only this group').fill('g');
    await soon(() => page.locator('td[data-title="Task"]').allTextContents(), ['grouped']);
    await change('Cancel all delayed tasks of group g', 'Cancel these tasks');
    await page.getByText('There are no delayed tasks of group g.').waitFor();
    await soon(counts, ['0', '0', '0', '0', '0']);
    await page.getByLabel('Only this group').fill('');
    await soon(firstTask, 'later');
    await soon(counts, ['0', '1', '0', '0', '3']);
    await change('Cancel all', 'Cancel these tasks');
    await soon(counts, ['0', '0', '0', '0', '3']);
    await select('Dead');
    await soon(firstTask, `${MARKUP}welcomefrom ${MARKUP}${MARKUP}`);
    assert.equal(await page.locator('#view img, #view b').count(), 0);
    await page.setViewportSize({ width: 360, height: 740 });
    assert.ok(await noSidewaysScroll(page));
    await change(/^Retry task/, 'Retry');
    await soon(counts, ['1', '0', '0', '0', '2']);
    await soon(firstTask, `${'x'.repeat(300)}…`);
    await page.getByRole('button', { name: 'Next' }).click();
    await soon(firstTask, `${'y'.repeat(300)}…`);
    await change('Discard all', 'Discard');
    await page.getByText('There are no dead letters.').waitFor();
    await soon(counts, ['1', '0', '0', '0', '0']);
    await leave();
  });
});
