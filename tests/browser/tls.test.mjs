// TLS between a real browser and the server.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { startBrowser, withoutChromium } from './browser.mjs';
import { createCertificate } from './certificate.mjs';
import { startNode } from './node_of_wrs.mjs';

test('Chromium gets a post-quantum key exchange', { skip: withoutChromium }, async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-tls-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const { key, certificate } = createCertificate(folder);
  const browser = await startBrowser();
  t.after(() => browser.close());
  const node = await startNode({ WRS_SHARDS: '2', WRS_SSL: 'true', WRS_SSL_CERT_PATH: certificate, WRS_SSL_KEY_PATH: key });
  t.after(() => node.stop());

  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  const tools = await page.context().newCDPSession(page);
  await tools.send('Network.enable');
  const received = once(tools, 'Network.responseReceived');
  await page.goto(`${node.origin.replace('http:', 'https:')}/healthz`);
  const [{ response: { securityDetails } }] = await received;
  assert.deepEqual([securityDetails.protocol, securityDetails.keyExchangeGroup], ['TLS 1.3', 'X25519MLKEM768']);
});
