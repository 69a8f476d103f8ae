// The rules of the stream reader, without a server. stream.test.mjs runs it in Chromium.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { StreamReader } from '../../clients/js/stream/reader.js';

const CONNECTING = 0;
const OPEN = 1;
const CLOSED = { type: 'close', code: 4410 };
const RESET = { type: 'gap', lost: null };
const DONE = { end: 'done' };

const message = (fields) => ({ type: 'message', json: () => fields });
const writerOf = (writer, attempt = 1) => (index, fields) => message({ attempt, writer, index, ...(typeof fields === 'string' ? { text: fields } : fields) });
const [first, second, third] = [writerOf('first'), writerOf('second'), writerOf('third', 3)];

/** Returns a reader whose subscription is open, and whose clock moves only in `pass`. */
function openReader(t, evicted = 0) {
  let now = 0;
  t.mock.timers.reset();
  t.mock.timers.enable({ apis: ['setTimeout'] });
  t.mock.method(performance, 'now', () => now);
  const subscription = { readyState: OPEN };
  const reader = new StreamReader(() => {});
  const receive = (...events) => {
    for (const event of events) reader.handle(event, subscription);
    return reader.view;
  };
  const pass = (seconds) => {
    now += seconds * 1000;
    t.mock.timers.tick(seconds * 1000);
    return reader.view.status;
  };
  receive({ type: 'open', evicted });
  return { reader, subscription, receive, pass };
}

const summary = ({ status, text, attempt }) => [status, text, attempt];

for (const [name, events, expected] of [
  ['a replay doubles nothing', [first(0, 'a'), first(1, 'b'), RESET, first(0, 'a'), first(1, 'b'), first(2, DONE)], ['done', 'ab', 1]],
  ['a reset that has lost nothing for this reader is harmless', [first(0, 'a'), RESET, first(1, 'b'), first(2, DONE)], ['done', 'ab', 1]],
  ['a missing index needs no gap', [first(0, 'a'), first(2, 'c'), first(3, DONE)], ['incomplete', 'ac', 1]],
  ['a missing start is noticed', [first(1, 'b'), first(2, DONE)], ['incomplete', 'b', 1]],
  ['a missing last part is noticed', [first(0, 'a'), first(2, DONE)], ['incomplete', 'a', 1]],
  ['a failure is shown despite a missing index', [first(0, 'a'), first(2, { end: 'failed' })], ['failed', 'a', 1]],
  ['a complete writer replaces an incomplete one', [first(4, 'x'), third(0, 'a'), third(1, DONE)], ['done', 'a', 3]],
  ['the last writer to start wins among equal attempts', [first(0, 'a'), second(0, 'x'), first(1, 'b')], ['streaming', 'x', 2]],
  ['the highest attempt wins', [third(0, 'a'), first(0, 'x')], ['streaming', 'a', 3]],
  ['an end selects its own writer', [first(0, 'a'), third(0, 'x'), first(1, { text: 'b', ...DONE })], ['done', 'ab', 4]],
  ['an end from closeStream keeps the output', [first(0, 'x'), third(0, 'a'), message({ end: 'failed', error: 'Dead.' })], ['failed', 'a', 3]],
  ['a close after a gap may have lost the end', [first(0, 'a'), { type: 'gap', lost: 2 }, CLOSED], ['incomplete', 'a', 1]],
  ['a close after a gap that was repaired is a Stop', [first(0, 'a'), RESET, first(0, 'a'), CLOSED], ['stopped', 'a', 1]],
  ['without indexes, a reset clears the text', [message({ text: 'a' }), RESET, message({ text: 'a' }), message(DONE)], ['incomplete', 'a', 2]],
  ['without indexes, a gap makes the output incomplete', [message({ text: 'a' }), { type: 'gap', lost: 1 }], ['incomplete', 'a', 1]],
  ['an index without a writer is an unknown field', [message({ index: 0, text: 'a' }), message({ index: 0, text: 'b', ...DONE })], ['done', 'ab', 1]],
]) {
  test(name, (t) => assert.deepEqual(summary(openReader(t).receive(...events)), expected));
}

test('evicted messages matter only to the writer that has sent them', (t) => {
  assert.deepEqual(summary(openReader(t, 5).receive(third(0, 'a'), third(1, DONE))), ['done', 'a', 3]);
  assert.deepEqual(summary(openReader(t, 5).receive(message({ text: 'a', ...DONE }))), ['incomplete', 'a', 1]);
  assert.deepEqual(summary(openReader(t, 5).receive(CLOSED)), ['incomplete', '', 0]);
});

test('an output that has made room for 16 later ones is never done', (t) => {
  const later = Array.from({ length: 16 }, (_, number) => writerOf(`later${number}`, 2)(0, 'x'));
  assert.equal(openReader(t).receive(first(0, 'a'), ...later.slice(1), first(1, DONE)).status, 'done');
  assert.equal(openReader(t).receive(first(0, 'a'), ...later, first(1, DONE)).status, 'incomplete');
  assert.equal(openReader(t).receive(message({ text: 'a' }), ...later, message(DONE)).status, 'incomplete');
});

test('events have their position in the text, and belong to their writer', (t) => {
  const { receive } = openReader(t);
  const searching = first(0, { text: 'ab', events: [1, null] });
  const early = receive(searching);
  assert.equal(receive(searching, first(1)), early);
  assert.deepEqual(receive(first(2, { text: 'c', events: [{ tool: 'x' }] })).events, [{ position: 2, data: 1 }, { position: 2, data: null }, { position: 3, data: { tool: 'x' } }]);
  assert.equal(early.events.length, 2);
  assert.deepEqual(receive(third(0)).events, []);
});

test('reconnects and replays do not delay or end a stall', (t) => {
  const { receive, pass } = openReader(t);
  receive(first(0, 'a'));
  assert.equal(pass(20), 'streaming');
  receive({ type: 'open' }, RESET, first(0, 'a'));
  assert.equal(pass(10), 'stalled');
  assert.equal(receive({ type: 'open' }, first(0, 'a')).status, 'stalled');
  assert.equal(receive(first(1)).status, 'streaming');
});

test('after an outage or a pause, missed messages can arrive before a stall is reported', (t) => {
  const { reader, subscription, receive, pass } = openReader(t);
  receive(first(0, 'a'));
  subscription.readyState = CONNECTING;
  assert.equal(pass(60), 'streaming');
  subscription.readyState = OPEN;
  receive({ type: 'open' });
  assert.equal(pass(0.5), 'streaming');
  receive(first(1));
  reader.pause();
  assert.equal(pass(60), 'streaming');
  receive({ type: 'open' });
  assert.equal(pass(1), 'stalled');
});

test('a stream that stays empty after a reset is incomplete, until a replay or another attempt arrives', (t) => {
  const { receive, pass } = openReader(t);
  receive(RESET);
  assert.equal(pass(30), 'stalled', 'its task may still be queued');
  receive(first(0, 'a'), { type: 'open' }, RESET);
  assert.deepEqual([pass(29), pass(1)], ['streaming', 'incomplete']);
  assert.equal(receive(first(0, 'a')).status, 'stalled');
  receive(RESET);
  assert.deepEqual([pass(0.5), pass(0.5)], ['stalled', 'incomplete']);
  assert.deepEqual(summary(receive(third(0, 'b'), third(1, DONE))), ['done', 'b', 3]);
});
