// Runs a test file in another setup, which WRS_TEST_SETUP selects:
//
// - `firefox`: `startBrowser` starts Firefox.
// - `proxy`: a node's `origin` is that of an nginx with TLS and the path prefix /relay.
// - `relays`: a node with namespaces has a Redis, and shares those that have a history and are not durable.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { after } from 'node:test';
import { startNginx } from './nginx.mjs';
import { freePort } from './ports.mjs';

export const SETUP = process.env.WRS_TEST_SETUP ?? '';
assert.ok(['', 'firefox', 'proxy', 'relays'].includes(SETUP), `unknown WRS_TEST_SETUP: ${SETUP}`);

// The proxy's certificate is self-signed.
if (SETUP === 'proxy') process.env.NODE_TLS_REJECT_UNAUTHORIZED = '0';

// Proxies and engines last until the end of the file, so that a node which restarts on its port finds its own again.
const byPort = new Map();
if (SETUP) after(() => Promise.all([...byPort.values()].map(({ stop }) => stop())));

async function onceFor(port, start) {
  if (!byPort.has(port)) byPort.set(port, await start());
  return byPort.get(port);
}

async function startRedis() {
  const port = await freePort();
  const child = spawn('redis-server', ['--bind', '127.0.0.1', '--port', port, '--save', ''], { stdio: ['ignore', 'pipe', 'inherit'] });
  await new Promise((resolve, reject) => {
    child.stdout.on('data', (text) => { if (/Ready to accept/.test(text)) resolve(); });
    child.on('error', reject).on('exit', () => reject(new Error('redis-server has not started')));
  });
  return { url: `redis://127.0.0.1:${port}`, stop: () => child.kill() && once(child, 'exit') };
}

export async function settingsInSetup(settings) {
  if (SETUP !== 'relays' || !settings.WRS_NAMESPACES) return settings;
  const port = settings.WRS_API_PORT ?? String(await freePort());
  const namespaces = JSON.parse(settings.WRS_NAMESPACES);
  for (const namespace of Object.values(namespaces)) {
    if (namespace.pattern === 'pub-sub' && namespace.history && !namespace.durable) namespace.shared = true;
  }
  const { url } = await onceFor(port, startRedis);
  return { WRS_ENGINE: url, ...settings, WRS_API_PORT: port, WRS_NAMESPACES: JSON.stringify(namespaces) };
}

export async function originInSetup(port) {
  const origin = `http://127.0.0.1:${port}`;
  return SETUP === 'proxy' ? (await onceFor(port, () => startNginx({ origin }, '/relay/', { tls: true }))).service : origin;
}
