// Responses that are not from wrs. tests/interop/test_foreign_responses.py has the table that all clients share.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Relay } from 'wrs-client/backend';

const NODES = ['http://wrs.invalid', 'http://other.invalid'];
const mocked = (respond) => new Relay(NODES, 'token', { fetch: async (request) => respond(request) });
const withoutCode = () =>
  Response.json(
    { message: 'No such channel.' },
    { status: 404, headers: { 'Content-Type': 'application/problem+json' } },
  );

test('a channel is gone without a complete error', async () => {
  for (const respond of [withoutCode, () => Response.json({ code: 'no-channel' }, { status: 404 })]) {
    assert.equal(await mocked(respond).deleteChannel('room:a'), false);
  }
});

test('the success of a proxy confirms nothing', async () => {
  const responses = [
    () => new Response(),
    () => new Response(null, { status: 204 }),
    () => Response.json({ message: 'OK' }),
  ];
  for (const relay of responses.map(mocked)) {
    const foreign = { message: /is not from wrs/, isUncertain: true };
    await assert.rejects(relay.cancel('a:b', 'c-1'), foreign);
    for (const method of ['deleteChannel', 'pause', 'resume', 'closeStream']) {
      await assert.rejects(relay[method]('a:b'), foreign);
    }
  }
});

test('the 404 of wrs ends a loop also without a code', async () => {
  await assert.rejects(mocked(withoutCode).follow('room:a').next(), /No such channel/);
  const stop = new AbortController().signal;
  await assert.rejects(mocked(withoutCode).work('jobs:a', assert.fail, { stop }), /No such channel/);
});

test('a feed loads its occupancy from the next node after a foreign 404', async (t) => {
  t.mock.method(console, 'warn', () => {});
  const feed = mocked(({ url }) => {
    if (url.includes('/stream')) return new Response('{"event":"open"}\n');
    if (url.startsWith(NODES[0])) return new Response('', { status: 404 });
    return Response.json({ data: [{ channel: 'room:a', user: null }], next: null });
  }).followFeed('feed:a');
  const events = feed[Symbol.asyncIterator]();
  assert.deepEqual([(await events.next()).value.kind, [...feed.occupancy.keys()]], ['resync', ['room:a']]);
  await events.return();
});

test('the error of a redirect names no secret', async () => {
  const headers = { Location: 'https://ada:secret@login.invalid/start?token=secret' };
  await assert.rejects(mocked(() => new Response('', { status: 302, headers })).request('GET', '/channels'), {
    message: /It redirects to https:\/\/login.invalid\/start$/,
  });
});

test('a response that has no body by definition is not logged', async (t) => {
  const warn = t.mock.method(console, 'warn', () => {});
  await mocked(() => new Response(null, { status: 204 })).request('OPTIONS', '/channels');
  await mocked(() => new Response(null)).request('HEAD', '/channels');
  assert.equal(warn.mock.callCount(), 0);
});

test("follow does not take a gateway's JSON for a message", async (t) => {
  t.mock.method(console, 'warn', () => {});
  const stream = '{"event":"open"}\n{"type":"text","data":"real"}\n';
  const relay = mocked(({ url }) => new Response(url.startsWith(NODES[0]) ? '{"status":"ok"}\n' : stream));
  const events = relay.follow('room:a');
  assert.equal((await events.next()).value.data, 'real');
  await events.return();
});
