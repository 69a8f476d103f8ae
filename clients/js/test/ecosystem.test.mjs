// A program under the mocks, interceptors and tracers that see `fetch`. Each runs in a process of its own.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import net from 'node:net';
import { after, before, describe, test } from 'node:test';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, runScript, unique } from './helpers.mjs';

/** Adds a task and works on it. `setup` can fill `seen`. */
const program = (setup) => `
  import { Relay } from 'wrs-client/backend';
  const { RELAY_URL: url, RELAY_TOKEN: token, QUEUE: queue } = process.env;
  const seen = [];
  const added = { data: [{ status: 200, cursor: 'mock-1' }] };
  const leased = { data: [{ lease: 'lease-1', cursor: 'mock-1', attempt: 1, type: 'text', data: 'mocked' }] };
  const lease = (body) => (body.limit ? leased : { data: [], acks: [{ type: 'ok' }] });
  ${setup}
  const relay = new Relay(url, token, { retryFor: 0 });
  const { cursor } = await relay.publish(queue, 'real');
  const stop = new AbortController();
  let data;
  await relay.work(queue, (task) => {
    data = task.data;
    stop.abort();
  }, { stop: stop.signal });
  console.log(JSON.stringify({ cursor, data, seen }));`;

// These mocks do not know the request for the queue's settings.
const MSW = `
  import { http } from 'msw';
  import { setupServer } from 'msw/node';
  setupServer(
    http.post(url + '/messages', async ({ request }) => seen.push((await request.json()).messages[0].data) && Response.json(added)),
    http.post(url + '/channels/:queue/leases', async ({ request }) => Response.json(lease(await request.json()))),
  ).listen({ onUnhandledFrame: 'error' });`;
const MOCK_AGENT = `
  import { MockAgent, setGlobalDispatcher } from 'undici';
  const agent = new MockAgent();
  agent.disableNetConnect();
  agent.get(url).intercept({ method: 'POST', path: /^.messages/ }).reply(200, ({ body }) => seen.push(JSON.parse(body).messages[0].data) && added);
  agent.get(url).intercept({ method: 'POST', path: /leases$/ }).reply(200, ({ body }) => lease(JSON.parse(body))).persist();
  setGlobalDispatcher(agent);`;
const INTERCEPTOR = `
  import { Agent, setGlobalDispatcher } from 'undici';
  setGlobalDispatcher(new Agent().compose((dispatch) => (options, handler) => {
    seen.push(options.method + ' ' + options.path);
    return dispatch(options, handler);
  }));`;
const OPEN_TELEMETRY = `
  import { trace } from '@opentelemetry/api';
  import { UndiciInstrumentation } from '@opentelemetry/instrumentation-undici';
  import { SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
  const note = ({ attributes }) => seen.push([attributes['http.request.method'], attributes['url.path'], attributes['http.response.status_code']].join(' '));
  const exporter = { export: (spans, done) => done({ code: 0 }, spans.forEach(note)) };
  trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }));
  new UndiciInstrumentation();`;
const ENV_PROXY = `
  import { EnvHttpProxyAgent, setGlobalDispatcher } from 'undici';
  setGlobalDispatcher(new EnvHttpProxyAgent());`;

describe('a program', { concurrency: 2, timeout: 2 * PATIENCE_MS }, () => {
  let server;
  let proxied = 0;
  const proxy = net.createServer((socket) => {
    proxied += 1;
    socket.resetAndDestroy();
  });
  before(async () => {
    server = await startServer();
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
  });
  after(() => proxy.close() && server.stop());

  async function run(setup, hasProxy) {
    const queue = unique('jobs');
    const variables = hasProxy && { HTTP_PROXY: `http://127.0.0.1:${proxy.address().port}`, NODE_USE_ENV_PROXY: '1' };
    const { stdout } = await runScript(program(setup), {
      RELAY_URL: server.url,
      RELAY_TOKEN: server.apiToken,
      QUEUE: queue,
      ...variables,
    });
    assert.equal(proxied, 0);
    return { queue, ...JSON.parse(stdout) };
  }

  for (const [name, setup] of [
    ['msw', MSW],
    ["undici's MockAgent", MOCK_AGENT],
  ]) {
    for (const hasProxy of [false, true]) {
      test(`does not reach the server under ${name}${hasProxy ? ', with a proxy variable' : ''}`, async () => {
        const { queue, ...result } = await run(setup, hasProxy);
        assert.deepEqual(result, { cursor: 'mock-1', data: 'mocked', seen: ['real'] });
        await assert.rejects(server.relay.request('GET', `/channels/${queue}`), { status: 404 });
      });
    }
  }

  test("passes undici's interceptors", async () => {
    const { queue, data, seen } = await run(INTERCEPTOR);
    assert.deepEqual(
      [data, seen[0], seen.at(-1)],
      ['real', 'POST /messages?keys=strict&errors=each', `POST /channels/${queue}/leases`],
    );
  });

  test('is traced by OpenTelemetry', async () => {
    const { queue, data, seen } = await run(OPEN_TELEMETRY);
    assert.deepEqual(
      [data, seen[0], seen.at(-1)],
      ['real', 'POST /messages 200', `POST /channels/${queue}/leases 200`],
    );
  });

  test('keeps its requests for this machine away from the proxy', async () => {
    for (const setup of ['', ENV_PROXY]) assert.equal((await run(setup, true)).data, 'real');
  });
});
