// Servers with namespaces and signed tokens, and pages that use `connect()`.

import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { PATIENCE_MS, eventually } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { freePort } from './ports.mjs';

const SECRET = 'a secret of at least thirty-two bytes';
const API_TOKEN = 'not-for-users';
const allow = (channels, ...may) => [{ channels, may }];
const history = { size: 10000, ttl: '1h' };
// Tests publish bursts and large messages as users.
const unlimited = { maxMessageSize: -1, maxMessageRate: -1 };

export const SETTINGS = {
  WRS_SHARDS: '2',
  WRS_AUTH: 'true',
  WRS_AUTH_TOKEN: API_TOKEN,
  WRS_AUTH_RESOURCES: 'manage',
  WRS_JWT_SECRET: SECRET,
  WRS_NAMESPACES: JSON.stringify({
    room: { pattern: 'pub-sub', history, presence: true, ...unlimited, allow: allow('room:*', 'receive', 'send') },
    user: { pattern: 'pub-sub', history, allow: allow('user:{sub}', 'receive') },
    last: { pattern: 'pub-sub', history: { size: 1 }, allow: allow('last:*', 'receive', 'send') },
    jobs: { pattern: 'push-pull', allow: allow('jobs:*', 'receive', 'send') },
    live: { pattern: 'pub-sub', ...unlimited, allow: allow('live:*', 'receive', 'send') },
    news: { pattern: 'pub-sub', history, allow: [{ channels: 'news:top', may: ['receive'], anonymous: true }] },
  }),
};

// The longest wait for a condition. It covers a leader election and the client's backoff on a busy machine.
export { PATIENCE_MS };

export function sign(sub, { seconds = 3600, ...claims } = {}) {
  const iat = Math.floor(Date.now() / 1000);
  const parts = [{ alg: 'HS256', typ: 'JWT' }, { sub, iat, exp: iat + seconds, ...claims }];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  return `${signed}.${createHmac('sha256', SECRET).update(signed).digest('base64url')}`;
}

// Sends a request with the API token.
export const call = (node, method, path, body = undefined, headers = {}) => (
  fetch(node.origin + path, { method, body, headers: { Authorization: `Bearer ${API_TOKEN}`, ...headers } }));

// Like `call`, but requires success and returns the response's `data`.
export async function manage(...request) {
  const response = await call(...request);
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text).data;
}

// Starts three nodes and waits until they are ready. `t.after` stops them.
export async function startCluster(t, settings, binary) {
  const ports = await Promise.all([0, 1, 2].map(freePort));
  const seeds = ports.map((port) => `127.0.0.1:${port}`).join();
  const nodes = await Promise.all(ports.map(async (port) => {
    const node = await startNode({ ...SETTINGS, ...settings, WRS_NODE_PORT: String(port), WRS_SEEDS: seeds, WRS_CLUSTER_SECRET: SECRET }, binary);
    t.after(() => node.stop());
    return node;
  }));
  await eventually(() => Promise.all(nodes.map(async (node) => (await call(node, 'GET', '/readyz')).status)), [200, 200, 200], PATIENCE_MS);
  return nodes;
}

// The client as servers embed it.
export const CLIENT = readFileSync(new URL('../../pages/src/wrs.min.js', import.meta.url), 'utf8');

// The application's own site, on another origin than the relay. `files` maps paths to functions that return a type and a body.
export async function startSite(files = {}) {
  const all = { '/wrs.js': () => ['text/javascript', CLIENT], ...files };
  const server = createServer(({ url }, response) => {
    const [type, body] = all[url]?.() ?? ['text/html', '<title>a page</title>'];
    response.writeHead(200, { 'Content-Type': `${type}; charset=utf-8` }).end(body);
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return { origin: `http://127.0.0.1:${server.address().port}`, close: () => server.close() };
}

// Opens a page of the site to hold clients. Each gets a frame, which starts much faster than a page of its own.
export async function openHost(browser) {
  const site = await startSite();
  const page = await browser.newPage();
  const [uncaught, tokenSources] = [[], []];
  page.on('pageerror', (error) => uncaught.push(error.stack));
  await page.exposeFunction('getToken', (index) => tokenSources[index]());
  await page.goto(site.origin);
  return {
    page,
    tokenSources,
    async close() {
      await page.close();
      site.close();
      assert.deepEqual(uncaught, []);
    },
  };
}

// Opens a frame with a connection in `relay`. `token` is a string, or a function that runs in the test.
// In the frame, `subscribe(channel, options)` stores the subscription in `subscriptions`. `log(name)` returns the events of that
// channel or of `relay`, and `messages(channel)` the data of its messages.
export async function openClient(t, host, urls, token) {
  const frame = await host.page.evaluateHandle(() => new Promise((resolve) => {
    const element = Object.assign(document.createElement('iframe'), { src: '/', onload: () => resolve(element) });
    document.body.append(element);
  }));
  t.after(() => frame.evaluate((element) => element.remove()));
  const page = await frame.asElement().contentFrame();
  const source = typeof token === 'function' ? host.tokenSources.push(token) - 1 : token;
  await page.evaluate(async ([urls, source]) => {
    // Otherwise the frames would share the transport that worked last.
    Object.defineProperty(globalThis, 'localStorage', { value: undefined });
    const { connect } = await import('/wrs.js');
    const token = typeof source === 'number' ? () => globalThis.getToken(source) : source;
    const [relay, logs, subscriptions] = [connect(urls, { token }), {}, {}];
    const record = (target, key, types) => {
      const log = logs[key] = [];
      for (const type of types) {
        target[`on${type}`] = ({ data, user, name, info, lost, code }) => {
          const members = { type, data: data instanceof ArrayBuffer ? [...new Uint8Array(data)] : data, user, name, info, lost, code };
          log.push(JSON.parse(JSON.stringify(members)));
        };
      }
      return target;
    };
    record(relay, 'relay', ['open', 'error', 'close']);
    const subscribe = (channel, options) => {
      subscriptions[channel] = record(relay.subscribe(channel, options), channel, ['open', 'message', 'gap', 'join', 'leave', 'error', 'close']);
    };
    Object.assign(globalThis, { relay, logs, subscriptions, subscribe });
  }, [urls, source]);
  const log = (key, ...types) => page.evaluate(([key, types]) => (
    globalThis.logs[key].filter(({ type }) => !types.length || types.includes(type))), [key, types]);
  return {
    page,
    log,
    messages: async (channel) => (await log(channel, 'message')).map(({ data }) => data),
    subscribe: (channels, options) => page.evaluate(([channels, options]) => (
      channels.forEach((channel) => globalThis.subscribe(channel, options))), [[channels].flat(), options]),
    users: (channel) => page.evaluate((channel) => Object.fromEntries(globalThis.subscriptions[channel].users), channel),
    // How many subscriptions are open, and over which transport.
    state: () => page.evaluate(() => [Object.values(globalThis.subscriptions).filter(({ readyState }) => readyState === 1).length, globalThis.relay.transport]),
    // Resolves to the receipt, or to the error's status and code.
    publish: (...all) => page.evaluate((all) => globalThis.relay.publish(...all).catch(({ status, code }) => ({ status, code })), all),
  };
}
