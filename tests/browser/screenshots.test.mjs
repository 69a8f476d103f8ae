// The manual's pictures of the console: the built-in manual shows them, and their script still works.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, readFileSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { promisify } from 'node:util';
import { eventually, startBrowser, visit, withoutChromium } from './browser.mjs';
import { ROOT } from './installed.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS } from './users.mjs';

const DOCS = join(ROOT, 'docs');
const FILES = readdirSync(DOCS).filter((name) => name.endsWith('.png')).sort();
// Every server contains the files.
const FILE_BYTES_MAX = 32 * 1024;

describe('the screenshots', { skip: withoutChromium }, () => {
  test('are small', () => {
    for (const name of FILES) assert.ok(readFileSync(join(DOCS, name)).length <= FILE_BYTES_MAX, name);
  });

  test('can be renewed', async (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-pictures-'));
    t.after(() => rmSync(folder, { recursive: true }));
    await promisify(execFile)(process.execPath, [join(ROOT, 'tests/browser/screenshots.mjs'), folder]);
    assert.deepEqual(readdirSync(folder).sort(), FILES);
  });

  const SERVERS = [['', {}, '/readme'], [' where every page needs the API token', { WRS_AUTH: 'true', WRS_AUTH_TOKEN: 'open+sesame' }, '/readme?auth=open%2Bsesame']];
  for (const [where, settings, path] of SERVERS) {
    test(`appear in the built-in manual${where}`, async (t) => {
      const [node, browser] = await Promise.all([startNode(settings), startBrowser()]);
      t.after(() => Promise.all([browser.close(), node.stop()]));
      const { page, asked, leave } = await visit(browser, node.origin, `${path}#concepts`);
      assert.deepEqual(asked.filter((url) => url.includes('.png')), [], 'a page without pictures loads none');
      await page.setViewportSize({ width: 390, height: 844 });
      const shown = [];
      for (const image of await page.locator('.prose img').all()) {
        await image.evaluate((element) => { location.hash = element.closest('.page').id; });
        await image.scrollIntoViewIfNeeded();
        const declared = await Promise.all(['width', 'height'].map(async (name) => Number(await image.getAttribute(name))));
        await eventually(() => image.evaluate(({ naturalWidth, naturalHeight }) => [naturalWidth, naturalHeight]), declared, PATIENCE_MS);
        const { width, height } = await image.boundingBox();
        assert.ok(width < 390 && Math.abs(height - width * declared[1] / declared[0]) < 2, 'it fits a phone, and keeps its proportions');
        assert.match(await image.getAttribute('alt'), /console/);
        shown.push(new URL(await image.getAttribute('src')).pathname.replace('/docs/', ''));
        assert.equal(await image.evaluate((element) => element.closest('a')?.href), await image.getAttribute('src'), 'a tap opens the full image');
      }
      assert.deepEqual(shown.sort(), FILES);
      await leave();
    });
  }
});
