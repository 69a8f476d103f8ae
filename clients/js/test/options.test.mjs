// Options that a method does not have.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Nack, Relay, signToken } from '../backend/index.js';

const URL_OF_MOCK = 'http://wrs.invalid';

function setUp(t) {
  const warn = t.mock.method(console, 'warn', () => {});
  const fetch = t.mock.fn(async () => Response.json({ message: 'No.' }, { status: 400 }));
  return {
    relay: new Relay(URL_OF_MOCK, 'token', { fetch }),
    fetch,
    warnings: () => warn.mock.calls.map((call) => call.arguments[1]),
  };
}

test('every method warns of an unknown option, once', async (t) => {
  const { relay, warnings } = setUp(t);
  const options = { colour: 'red', absent: undefined };
  const calls = {
    'new Relay': () => new Relay(URL_OF_MOCK, 'token', options),
    'new Nack': () => new Nack('no', options),
    signToken: () => signToken('secret', 'ada', options),
    publish: () => relay.publish('a', '', options),
    stream: () => relay.stream('a', () => {}, options),
    work: () => relay.work('a', () => {}, { ...options, lease: 30 }),
    recheck: () => relay.recheck(options),
    ...Object.fromEntries(
      ['closeStream', 'history', 'follow', 'followFeed'].map((method) => [method, () => relay[method]('a', options)]),
    ),
  };
  for (const call of [...Object.values(calls), ...Object.values(calls)]) await Promise.allSettled([call()]);
  const warned = warnings()
    .filter((text) => text.includes('option'))
    .map((text) => text.split('. ')[0]);
  assert.deepEqual(
    warned,
    Object.keys(calls).map((method) => `${method} ignores the unknown option "colour"`),
  );
});

test('a warning names the right place', async (t) => {
  const { relay, warnings } = setUp(t);
  await assert.rejects(relay.publish('a', '', { jobId: 7, attempts: 3, timeLimit: 5, key: 'known' }), { status: 400 });
  await assert.rejects(
    relay.work('a', () => {}, { limiter: { max: 1 }, lease: 30 }),
    { status: 400 },
  );
  assert.deepEqual(warnings(), [
    'publish ignores the unknown option "jobId". To add a task only once, pass "key" to publish.',
    'publish ignores the unknown option "attempts". Set "queue.attempts" in the settings of the queue.',
    'publish ignores the unknown option "timeLimit". It is an option of work.',
    'work ignores the unknown option "limiter". Set "queue.rate" in the settings of the queue.',
  ]);
});

test('signToken drops no list of rights', () => {
  const own = (options) => JSON.parse(Buffer.from(signToken('secret', 'ada', options).split('.')[1], 'base64url')).wrs;
  assert.deepEqual(own({ receive: ['a:1'], claims: { wrs: { info: 1 } } }), { info: 1, receive: ['a:1'] });
  assert.deepEqual(own({ claims: { wrs: { send: [] } } }), { send: [] });
  for (const receive of ['', null]) assert.throws(() => own({ receive }), /receive must be a list/);
  assert.throws(() => own({ send: ['*'], claims: { wrs: { send: ['a:1'] } } }), /not in both/);
  assert.throws(() => own({ claims: { wrs: { receive: undefined } } }), /wrs is empty/);
  assert.deepEqual([{ receive: undefined }, { send: [], claims: { wrs: {} } }].map(own), [undefined, { send: [] }]);
  assert.throws(() => own({ Receive: ['a:1'] }), /Receive must be written in lower case/);
});
