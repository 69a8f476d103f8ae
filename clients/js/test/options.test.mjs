// Options that a method does not have.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Nack, Relay, Release, outboxRecheck, outboxRow, signToken } from '../backend/index.js';
import { drain } from '../testing/drain.js';

const URL_OF_MOCK = 'http://wrs.invalid';

function setUp(t) {
  const fetch = t.mock.fn(async () => Response.json({ message: 'No.' }, { status: 400 }));
  return { relay: new Relay(URL_OF_MOCK, 'token', { fetch }), fetch };
}

test('every call refuses an unknown option, and sends nothing', async (t) => {
  const { relay, fetch } = setUp(t);
  const calls = [
    (options) => new Relay(URL_OF_MOCK, 'token', options),
    (options) => new Nack('no', options),
    (options) => new Release(30, options),
    (options) => signToken('secret', 'ada', options),
    (options) => outboxRow('a', '', options),
    (options) => outboxRecheck('a:a', options),
    (options) => drain(relay, 'a', () => {}, options),
    (options) => relay.publish('a', '', options),
    (options) => relay.publish(['a', 'b'], '', options),
    (options) => relay.publishMany([{ channel: 'a', data: '', ...options }]),
    (options) => relay.stream('a', () => {}, options),
    (options) => relay.work('a', () => {}, options),
    (options) => relay.recheck(options),
    (options) => relay.pause('a', 30, options),
    (options) => relay.result('a', 'a-1', options),
    ...['closeStream', 'history', 'follow', 'followFeed', 'groups', 'resume'].map(
      (method) => (options) => relay[method]('a', options),
    ),
  ];
  for (const call of calls) {
    for (const colour of ['red', undefined]) {
      const expected = { name: 'TypeError', message: /has no option "colour". Its options are \w/ };
      await assert.rejects(async () => call({ colour }), expected, String(call));
    }
  }
  assert.equal(fetch.mock.callCount(), 0);
});

test('the error names the right place', async (t) => {
  const { relay } = setUp(t);
  for (const [name, advice] of Object.entries({
    startAfter: 'Pass "at" or "delay" to publish.',
    jobId: 'To add a task only once, pass "key" to publish.',
    attempts: 'Set "queue.attempts" in the settings of the queue.',
    timeLimit: 'It is an option of work.',
  })) {
    const message = `publish has no option "${name}". ${advice}`;
    await assert.rejects(relay.publish('a', '', { key: 'known', [name]: 7 }), { message });
  }
});

test('Nack and Release take the cause of an Error', () => {
  const cause = new Error('declined');
  const [nack, release] = [new Nack('no', { dead: true, cause }), new Release(30, { cause })];
  assert.deepEqual([nack.dead, nack.cause, release.delay, release.cause], [true, cause, 30, cause]);
  assert.ok(!('cause' in new Nack('no')));
});

test('signToken drops no list of rights', () => {
  const own = (options) => JSON.parse(Buffer.from(signToken('secret', 'ada', options).split('.')[1], 'base64url')).wrs;
  assert.deepEqual(own({ receive: ['a:1'], claims: { wrs: { info: 1 } } }), { info: 1, receive: ['a:1'] });
  assert.deepEqual(own({ claims: { wrs: { send: [] } } }), { send: [] });
  for (const receive of ['', null]) assert.throws(() => own({ receive }), /receive must be a list/);
  assert.throws(() => own({ send: ['*'], claims: { wrs: { send: ['a:1'] } } }), /not in both/);
  assert.throws(() => own({ claims: { wrs: { receive: undefined } } }), /wrs is empty/);
  assert.deepEqual([{ receive: undefined }, { send: [], claims: { wrs: {} } }].map(own), [undefined, { send: [] }]);
  assert.throws(() => own({ Receive: ['a:1'] }), /no option "Receive"/);
});
