// The home page's way from nothing to a user in a named channel, and its list of patterns.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { eventually, runInConsole, startBrowser, visit, withoutChromium } from './browser.mjs';
import { BINARY, startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS } from './users.mjs';
import { freePort } from './ports.mjs';

describe('home page', { skip: withoutChromium }, () => {
  let node;
  let browser;
  before(async () => { [node, browser] = await Promise.all([startNode(), startBrowser()]); });
  after(async () => { await browser?.close(); await node?.stop(); });

  test('the quick start works as printed', async (t) => {
    const first = await visit(browser, node.origin, '/');
    const [init, serve, publish, signToken] = await first.page.locator('#home pre').allTextContents();
    await first.leave();

    const cwd = mkdtempSync(join(tmpdir(), 'wrs-home-'));
    symlinkSync(resolve(BINARY), join(cwd, 'wrs'));
    const env = { PATH: `${cwd}:${process.env.PATH}`, WRS_API_PORT: String(await freePort()), WRS_NODE_PORT: '0' };
    const run = (command) => execFileSync('bash', ['-c', command], { cwd, env, encoding: 'utf8', stdio: 'pipe' });
    run(init);
    const server = spawn('bash', ['-c', `exec ${serve}`], { cwd, env, stdio: 'ignore' });
    const exited = once(server, 'exit');
    t.after(async () => {
      server.kill('SIGKILL');
      await exited;
      rmSync(cwd, { recursive: true });
    });
    const origin = `http://127.0.0.1:${env.WRS_API_PORT}`;
    await eventually(() => fetch(`${origin}/readyz`).then(({ status }) => status, () => 0), 200, PATIENCE_MS);
    run(publish);
    const token = run(signToken).trim();

    const { page, leave } = await visit(browser, origin, '/', { allowed: /status of 401/ });
    const logged = [];
    page.on('console', (message) => message.type() === 'log' && logged.push(message.text()));
    await runInConsole(page, (await page.textContent('#s-room')).replace('JWT', token));
    await eventually(() => logged, ['ada hello', 'bob hello from the browser'], PATIENCE_MS);

    await page.locator('.steps').getByRole('link', { name: 'test client' }).click();
    await page.getByLabel('JWT or channel token').fill(token);
    await page.keyboard.press('Enter');
    await page.locator('.card[data-state=open]').waitFor();
    assert.deepEqual([await page.textContent('#channel-id'), await page.textContent('#channel-token')], ['room:lobby', 'bob']);
    await leave();
  });

  test('the home page and the test client show every pattern of the API', async () => {
    const { components } = await (await fetch(`${node.origin}/openapi.json`)).json();
    const patterns = components.schemas.Pattern.enum;
    assert.ok(patterns.includes('work-queue'));
    const { page, leave } = await visit(browser, node.origin, '/');
    assert.deepEqual(await page.locator('.patterns li:has(svg) h3').allTextContents(), patterns);
    await page.getByRole('link', { name: 'Open the test client' }).click();
    await eventually(() => page.locator('#pattern option').allTextContents(), patterns);
    await leave();
  });
});
