// Responses that a proxy sends by itself, on each HTTP transport and request of `wrs.js`. A WebSocket does not show them to a page.
/* global Response */

import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { connect, join } from '../../clients/js/src/index.js';
import { preferTransport } from '../../clients/js/src/preferred-transport.js';
import { eventually } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, sign } from './users.mjs';

const json = (status, body, type = 'application/json') => () => new Response(JSON.stringify(body), { status, headers: { 'Content-Type': type } });
/** What proxies send while wrs restarts. */
const OUTAGES = {
  'plain 404': () => new Response('404 page not found', { status: 404 }),
  'JSON 404': json(404, { status: 404, error: 'Not Found', message: 'No route.', code: 'no-channel' }),
  'problem 404': json(404, { status: 404, detail: 'No route.' }, 'application/problem+json'),
  'JSON 500': json(500, null),
  'empty 200': () => new Response(),
  'HTML 200': () => new Response('<title>Maintenance</title>'),
  'JSON 200': json(200, { message: 'OK', data: [{}], closed: true }),
  '204': () => new Response(null, { status: 204 }),
};
/** They reject a message, but must not end a subscription. */
const REFUSALS = {
  401: json(401, { status: 401, code: 'token-revoked' }),
  403: json(403, { status: 403, code: 'may-not-receive' }),
  409: json(409, { status: 409 }),
  410: json(410, { status: 410 }),
};
const NAMESPACES = { room: { pattern: 'pub-sub', history: true, presence: true, presenceState: true, allow: [{ channels: 'room:*', may: ['receive', 'send'] }] } };

describe('a response that is not from wrs', () => {
  const realFetch = globalThis.fetch;
  let node;
  let rooms = 0;
  before(async () => {
    node = await startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES) });
    globalThis.WebSocket = undefined;
  });
  after(() => node?.stop());

  const until = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
  const post = (room, body) => realFetch(`${node.origin}/channels/${room}/messages`, { method: 'POST', body, headers: { Authorization: `Bearer ${SETTINGS.WRS_AUTH_TOKEN}` } });

  /** Responds to the first two requests that match `route`, and to all that match `blocked`. */
  function proxy(t, route, respond, blocked = /^$/) {
    const state = { room: `room:${rooms++}`, left: 2, log: [] };
    preferTransport(0);
    // This shortens the backoff.
    t.mock.method(Math, 'random', () => 0.01);
    t.mock.method(globalThis, 'fetch', async (url, init) => {
      const line = `${init.method ?? 'GET'} ${new URL(url).pathname}`;
      if (blocked.test(line)) throw new TypeError('fetch failed');
      return route.test(line) && state.left-- > 0 ? respond() : realFetch(url, init);
    });
    state.watch = (target) => {
      for (const type of ['message', 'close']) target.addEventListener(type, ({ data, code }) => state.log.push(data ?? code));
      t.after(() => target.close());
      return target;
    };
    state.join = () => state.watch(join(`${node.origin}/channels/${state.room}`, { token: sign('ada'), since: 'all' }));
    state.connect = () => state.watch(connect(node.origin, { token: () => sign('ada') }));
    return state;
  }

  for (const [name, respond] of Object.entries({ ...OUTAGES, ...REFUSALS })) {
    for (const [transport, route, blocked] of [['events', /events$/, /GET .*messages$/], ['polls', /GET .*messages$/, /events$/]]) {
      test(`${name} does not end join() over ${transport}`, async (t) => {
        const state = proxy(t, route, respond, blocked);
        await post(state.room, 'one');
        state.join();
        await until(() => state.log, ['one']);
        assert.ok(state.left < 0);
      });
    }

    test(`${name} does not end a subscription`, async (t) => {
      const state = proxy(t, /events$/, respond);
      await post(state.room, 'one');
      state.watch(state.connect().subscribe(state.room, { since: 'all' }));
      await until(() => state.log, ['one']);
      assert.ok(state.left < 0);
    });
  }

  for (const [name, respond] of Object.entries(OUTAGES)) {
    test(`join() sends again after ${name}`, async (t) => {
      const state = proxy(t, /^POST/, respond);
      const channel = state.join();
      for (const text of ['one', 'two']) channel.send(text);
      await until(() => state.log, ['one', 'two']);
    });

    for (const route of [/^POST/, /token$/, /state$/]) {
      test(`connect() repeats ${route.source} after ${name}`, async (t) => {
        const state = proxy(t, route, respond);
        const relay = state.connect();
        const room = state.watch(relay.subscribe(state.room));
        await until(() => room.readyState, 1);
        room.setState('typing');
        assert.ok((await room.publish('one')).cursor);
        await relay.refresh();
        await until(() => [state.log, [...room.states.values()].map((each) => each.state), state.left < 0], [['one'], ['typing'], true]);
      });
    }

    test(`${name} is no healthy node`, async (t) => {
      const state = proxy(t, /healthz$/, respond);
      const relay = state.watch(connect(node.origin));
      await until(() => relay.readyState, 1);
      assert.ok(state.left < 0);
    });
  }

  test('a message that cannot be retried is uncertain after a 200, and a refusal has no code', async (t) => {
    const responses = [OUTAGES['JSON 200'], REFUSALS[403]];
    const state = proxy(t, /^POST/, () => responses.shift()());
    const relay = state.connect();
    await assert.rejects(relay.publish(state.room, ''), { message: 'The response 200 is not from wrs.', isUncertain: true });
    await assert.rejects(relay.publish(state.room, ''), { status: 403, code: undefined, isUncertain: false });
  });

  test('the errors of wrs stay final', async (t) => {
    const state = proxy(t, /^$/);
    state.room = 'unknown';
    state.join();
    state.watch(state.connect().subscribe(state.room));
    await until(() => state.log, [4400, 4400]);
  });
});
