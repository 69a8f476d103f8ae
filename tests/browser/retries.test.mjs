// The keys and retries of `wrs.js` on every transport, against a network that follows a script. connect.test.mjs uses a real server.
/* global ReadableStream, Response */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { describe, test } from 'node:test';
import { setImmediate } from 'node:timers';
import { SendQueue, newSequencer } from '../../clients/js/src/send-queue.js';
import { CLIENT } from './users.mjs';

const ORIGIN = 'http://127.0.0.1:1';
const NUMBERED = /^~([\w-]{22})\.(0|[1-9]\d*)\.(0|[1-9]\d*)$/;
const streamOpen = (url) => `event: wrs.open\ndata: {"client":"c","channels":[${url.includes('channels=a') ? '{"channel":"a","cursor":"a-0"}' : ''}]}\n\n`;
const LOSE = { isLost: true };
const success = (fields) => Response.json({ message: 'Success: done.', ...fields });

let copies = 0;

/**
 * Gives each attempt the next step of `script`, which is `LOSE`, a refusal or a function that returns one, and then stores everything.
 * Returns a new copy of the client, the attempts with their `key` and `resent`, and the data that each has `sent`.
 */
async function network(t, transport, script) {
  const [attempts, sent] = [[], []];
  const respond = ({ key, resent, data }) => {
    attempts.push({ key, resent });
    sent.push(data);
    const step = script.shift() ?? {};
    return typeof step === 'function' ? step() : step;
  };
  globalThis.WebSocket = class {
    constructor() {
      if (transport === 'http') throw new Error('blocked');
      this.#receive(transport === 'join' ? '!open {"cursor":"a-0"}' : JSON.stringify({ event: 'hello', user: null }));
    }

    send(text) {
      const { id, op, ...operation } = JSON.parse(text);
      const step = op === 'publish' ? respond(operation) : { channel: operation.channel };
      if (step.isLost) setImmediate(() => this.onclose({ code: 1006 }));
      else this.#receive(JSON.stringify({ id, cursor: 'a-0', ...step }));
    }

    close() {}

    #receive(data) {
      setImmediate(() => this.onmessage({ data }));
    }
  };
  t.mock.method(globalThis, 'fetch', async (url, { method, body, headers }) => {
    if (url.includes('/events')) return new Response(new ReadableStream({ start: (stream) => stream.enqueue(Buffer.from(streamOpen(url))) }));
    if (method !== 'POST') return success();
    const resent = new URL(url).searchParams.get('resent');
    const steps = (transport === 'join' ? [{ key: headers.get('Idempotency-Key'), resent: resent === null ? undefined : Number(resent) }] : JSON.parse(body).messages).map(respond);
    const [{ isLost, status, code }] = steps;
    if (isLost) throw new TypeError('fetch failed');
    if (code) return Response.json({ code, message: 'No.' }, { status, headers: { 'Content-Type': 'application/problem+json' } });
    if (status) return Response.json({}, { status });
    return success(transport === 'join' ? { data: { cursor: 'a-1' } } : { data: steps.map(() => ({ cursor: 'a-1' })) });
  });
  // This shortens the backoff.
  t.mock.method(Math, 'random', () => 0.01);
  const client = await import(`data:text/javascript,${encodeURIComponent(`${CLIENT}//# sourceURL=wrs-${copies++}.js`)}`);
  return { client, attempts, sent };
}

/** Opens the channel `a`, which has a history. `publish` resolves to the error, or to nothing. */
async function open(t, transport, script) {
  const { client, ...rest } = await network(t, transport, script);
  if (transport !== 'join') {
    const relay = client.connect(ORIGIN);
    t.after(() => relay.close());
    await once(relay.subscribe('a'), 'open');
    return { ...rest, relay, publish: (...message) => relay.publish('a', ...message).then(() => {}, (error) => error) };
  }
  const channel = client.join(`${ORIGIN}/channels/a`);
  t.after(() => channel.close());
  async function publish(...texts) {
    let error;
    channel.onerror = (event) => { error = Object.assign(event, { status: event.code }); };
    for (const text of texts) channel.send(text);
    while (channel.bufferedAmount) await new Promise(setImmediate);
    return error;
  }
  return { ...rest, publish };
}

test('the same user in another spelling, a late result from before the login, and a token that is no JWT end nothing', async (t) => {
  const { client } = await network(t, 'http', []);
  const jwt = (claims) => `a.${Buffer.from(claims).toString('base64url')}.c`;
  for (const [first, second] of [['{"sub":"josé???>>>"}', '{"sub":"jos\\u00e9???>>>"}'], ['{"sub":42}', '{"sub":"42"}']]) {
    let token = null;
    const relay = client.connect(ORIGIN, { token: () => token });
    t.after(() => relay.close());
    const refreshWith = (next) => {
      token = next;
      return relay.refresh();
    };
    await once(relay, 'open');
    let finishLate;
    const late = refreshWith(new Promise((resolve) => { finishLate = resolve; }));
    await refreshWith(jwt(first));
    finishLate(null);
    await late;
    await refreshWith(jwt(second));
    await refreshWith('Bad Gateway');
    await assert.rejects(refreshWith(jwt('{"sub":"bob"}')));
    assert.equal(relay.readyState, 3);
  }
});

for (const transport of ['websocket', 'http', 'join']) {
  describe(transport, { timeout: 60_000 }, () => {
    test('messages that follow each other share a publisher, and advance its floor', async (t) => {
      const { publish, attempts } = await open(t, transport, []);
      for (const text of 'abc') await publish(text);
      const [, publisher] = NUMBERED.exec(attempts[0].key);
      assert.deepEqual(attempts, [0, 1, 2].map((number) => ({ key: `~${publisher}.${number}.${number}`, resent: undefined })));
    });

    test('only the attempts after an uncertain one are resent, with the same key', async (t) => {
      const full = { status: 503, code: 'storage-full' };
      const { publish, attempts } = await open(t, transport, [full, LOSE, full]);
      assert.equal(await publish('text'), undefined);
      assert.deepEqual(attempts.map(({ resent }) => Number.isInteger(resent)), [false, false, true, true]);
      assert.equal(new Set(attempts.map(({ key }) => key)).size, 1);
    });

    test('an error is uncertain if any attempt may have been stored', async (t) => {
      const [refused, forgotten] = [{ status: 403, code: 'may-not-send' }, { status: 409, code: 'outcome-unknown' }];
      const script = [];
      const { publish } = await open(t, transport, script);
      for (const [steps, isUncertain] of [
        [[refused], false],
        [[{ status: 503, code: 'storage-full' }, refused], false],
        [[{ status: 503, message: 'The page of a proxy' }, refused], true],
        [[{ status: 504, code: 'not-confirmed' }, refused], true],
        [[LOSE, forgotten], true],
      ]) {
        script.push(...steps);
        const error = await publish('text');
        assert.deepEqual([error.status, error.isUncertain], [steps.at(-1).status, isUncertain]);
      }
    });

    test('resending ends after four minutes', async (t) => {
      const realNow = Date.now;
      let passed = 0;
      t.mock.method(Date, 'now', () => realNow() + passed);
      const loseAfter = (seconds) => () => {
        passed += seconds * 1000;
        return LOSE;
      };
      const { publish, attempts } = await open(t, transport, [loseAfter(120), loseAfter(121)]);
      assert.equal((await publish('text')).isUncertain, true);
      assert.deepEqual(attempts.map(({ resent }) => resent >= 120_000), [false, true]);
    });

    if (transport === 'join') {
      test('a batch that may be stored is not split into requests with other keys', async (t) => {
        const { publish, attempts } = await open(t, transport, [LOSE, { status: 409, code: 'outcome-unknown' }]);
        const { data, isUncertain } = await publish('a', 'b', 'c');
        assert.deepEqual([data, isUncertain, attempts.length], [['a', 'b', 'c'], true, 2]);
      });

      test('the halves of a refused batch have valid keys', async (t) => {
        const { publish, attempts } = await open(t, transport, [{ status: 413, code: 'too-large' }]);
        assert.equal(await publish(...Array(1000).fill('a')), undefined);
        assert.deepEqual(attempts.map(({ key }) => NUMBERED.exec(key).slice(2).join()), ['0,0', '0,0', '1,1']);
      });
      return;
    }

    test('an own key is resent too', async (t) => {
      const { publish, attempts } = await open(t, transport, [LOSE]);
      await publish('text', { key: 'invoice-1' });
      assert.deepEqual(attempts.map(({ key, resent }) => [key, resent >= 0]), [['invoice-1', false], ['invoice-1', true]]);
    });

    test('concurrent channels have their own publishers, and a burst stays within 255 of its floor', async (t) => {
      const { relay, attempts } = await open(t, transport, []);
      await Promise.all(Array.from({ length: 1200 }, (_, index) => relay.publish(index % 2 ? 'a' : 'b', '', { key: index % 7 ? undefined : 'own' })));
      const keys = attempts.filter(({ key }) => key !== 'own').map(({ key }) => NUMBERED.exec(key).slice(1));
      assert.equal(new Set(keys.map(([publisher]) => publisher)).size, 2);
      assert.equal(new Set(keys.map(([publisher, sequence]) => publisher + sequence)).size, keys.length);
      assert.ok(keys.every(([, sequence, floor]) => sequence - floor >= 0 && sequence - floor <= 255));
    });

    const LATEST = { latest: true };
    const LIMITED = { status: 429, code: 'rate-limited' };

    test('latest replaces only the unsent message with the same channel, name and option', async (t) => {
      const { client, sent } = await network(t, transport, []);
      const relay = client.connect(ORIGIN, { token: () => new Promise((resolve) => { setImmediate(() => resolve(null)); }) });
      t.after(() => relay.close());
      const named = { ...LATEST, name: 'n' };
      const messages = [['a', '1', LATEST], ['a', '2', named], ['a', '3'], ['b', '4', LATEST], ['a', '5', named], ['a', '6', LATEST], ['a', '7']];
      const receipts = await Promise.all(messages.map((message) => relay.publish(...message)));
      assert.deepEqual(receipts.slice(0, 2), Array(2).fill({ cursor: null, clients: 0, isReplaced: true }));
      assert.ok(receipts.slice(2).every((receipt) => receipt.cursor && !('isReplaced' in receipt)));
      assert.deepEqual(sent.filter((data) => data !== '4'), ['3', '6', '5', '7']);
    });

    test('a replacement keeps its turn among the other names', async (t) => {
      const { client, sent } = await network(t, transport, []);
      const relay = client.connect(ORIGIN, { token: () => new Promise((resolve) => { setImmediate(() => resolve(null)); }) });
      t.after(() => relay.close());
      await Promise.all(['c1', 'b1', 'a1', 'plain', 'a2', 'b2', 'c2'].map((data) => relay.publish('a', data, data === 'plain' ? {} : { ...LATEST, name: data[0] })));
      assert.deepEqual(sent, ['plain', 'c2', 'b2', 'a2']);
    });

    for (const [failure, step, expected] of [['a quota has refused', LIMITED, ['1', '3']], ['may be stored', LOSE, ['1', '1', '3']]]) {
      test(`latest keeps only the newest message behind one that ${failure}`, async (t) => {
        const script = [];
        const { relay, sent } = await open(t, transport, script);
        let later;
        script.push(() => {
          later = ['2', '3'].map((data) => relay.publish('a', data, LATEST));
          return step;
        });
        const receipts = [await relay.publish('a', '1', LATEST), ...await Promise.all(later)];
        assert.deepEqual([sent, receipts.map(({ isReplaced }) => isReplaced)], [expected, [step === LIMITED || undefined, true, undefined]]);
      });
    }

    test('at close, only a message that was sent is uncertain', async (t) => {
      const script = [];
      const { relay, publish } = await open(t, transport, script);
      let queued;
      script.push(() => {
        queued = publish('queued');
        relay.close();
        return LOSE;
      });
      assert.deepEqual([(await publish('sent')).isUncertain, (await queued).isUncertain], [true, false]);
    });
  });
}

test('replaced messages do not take a sequence more than 255 above its floor', async () => {
  const distances = [];
  let [queue, lastPipeline] = [null, 0];
  const add = (slot) => queue.add({ size: 1, deadline: Infinity, slot, settle() {} });
  const publisher = {
    maxInFlight: () => 64,
    // Each pipeline stores one message and skips the rest, while new values replace the skipped ones.
    publish: (messages, stamp, pipeline) => messages.map(async (message) => {
      const [, , sequence, floor] = NUMBERED.exec(stamp(message).key);
      distances.push(sequence - floor);
      if (pipeline === lastPipeline) return { status: 424, code: 'pipeline-failed' };
      lastPipeline = pipeline;
      await null;
      if (!message.slot) for (let name = 0; name < 20; name++) add(`name ${name}`);
      return {};
    }),
  };
  await new Promise((onEmpty) => {
    queue = new SendQueue({ link: {}, sequencer: newSequencer(), publisher: () => publisher, onEmpty });
    for (let count = 0; count < 40; count++) add();
  });
  assert.ok(Math.max(...distances) > 128 && Math.max(...distances) <= 255, String(Math.max(...distances)));
});
