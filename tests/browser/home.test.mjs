// The home page's links to the manual, and its list of patterns.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, visit, withoutChromium } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';

describe('home page', { skip: withoutChromium }, () => {
  let node;
  let browser;
  before(async () => { [node, browser] = await Promise.all([startNode(), startBrowser()]); });
  after(async () => { await browser?.close(); await node?.stop(); });

  test('links to the guides of the manual, and does not ask for a new configuration', async () => {
    const { page, leave } = await visit(browser, node.origin, '/');
    assert.doesNotMatch(await page.textContent('#home'), /wrs init/);
    const anchors = await page.$$eval('#home a[href^="readme#"]', (links) => links.map(({ hash }) => hash.slice(1)));
    assert.ok(anchors.includes('quickstart'));
    const guides = await page.$$eval('.guides a', (links) => links.map(({ hash }) => hash.slice(1)));
    await page.getByRole('link', { name: 'Manual', exact: true }).click();
    await page.waitForURL('**/readme');
    assert.deepEqual(await page.evaluate((ids) => ids.filter((id) => !document.getElementById(id)), anchors), []);
    const withoutSample = await page.evaluate((ids) => ids.filter((id) => {
      const target = document.getElementById(id);
      const next = target.matches('.page') ? target : target.parentElement.querySelector(`[id="${id}"] ~ :is(h2, .holder)`);
      return !next?.querySelector('pre');
    }), guides);
    assert.deepEqual(withoutSample, []);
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
