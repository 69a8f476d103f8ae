// The probes of `connect()` from another origin, through a real nginx and below a path. crowds.test.mjs has their timing.

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { eventually, startBrowser, withoutChromium } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNginx, withoutNginx } from './nginx.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, openClient, openHost, sign } from './users.mjs';

// This is less than the two minutes after which a page returns without a successful probe.
const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);

describe('probes', { skip: withoutChromium || withoutNginx, concurrency: true }, () => {
  let browser;
  let host;
  before(async () => {
    browser = await startBrowser();
    host = await openHost(browser);
  });
  after(() => host?.close().finally(() => browser.close()));

  for (const [name, settings, blocked, transport] of [
    ['without WebSockets', {}, { socket: 'refuse' }, 'sse'],
    ['without CORS', { WRS_CORS_ORIGINS: 'none' }, {}, 'websocket'],
    ['where the proxy does not forward /readyz', {}, { rest: 'refuse' }, 'websocket'],
  ]) {
    test(`a page calls its token function again only when the node is back, ${name}`, async (t) => {
      const node = await startNode({ ...SETTINGS, ...settings });
      const gate = await openGate(node, blocked);
      const nginx = await startNginx(gate, '/relay/');
      t.after(() => nginx.stop().then(gate.close).then(node.stop));
      let calls = 0;
      gate.isDown = true;
      const tab = await openClient(t, host, nginx.service, () => sign('ada', { jti: `${++calls}` }));
      await tab.subscribe('room:1');
      await soon(async () => (await tab.log('relay', 'error')).length >= 3, true);
      assert.equal(calls, 1);
      gate.isDown = false;
      await soon(tab.state, [1, transport]);
      assert.equal(calls, 2);
    });
  }
});
