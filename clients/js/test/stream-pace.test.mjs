// When the stream writer sends its next message. The channel confirms at once, so whatever is sent without a timer has not waited.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as endOfIteration } from 'node:timers/promises';
import { StreamSender } from '../backend/stream-sender.js';

/** Returns the number of messages that were sent before any timer, and in all. */
async function countMessages(write, options = {}) {
  let count = -1;
  const sender = new StreamSender(
    {
      open: async () => {},
      check: async () => {},
      append: async () => {
        count += 1;
      },
    },
    options,
  );
  await sender.start();
  sender.add(write);
  await endOfIteration();
  const atOnce = count;
  await sender.drain();
  return [atOnce, count];
}

const events = (count, length) => (buffer) => Array.from({ length: count }, () => buffer.addEvent('x'.repeat(length)));

for (const [name, write, messages] of [
  ['long text', (buffer) => buffer.write('x'.repeat(8000 * 20 + 1)), 21],
  ['events that fill a message each', events(20, 9000), 20],
  ['events of which two do not fit', events(20, 4500), 20],
  ['small events', events(2000, 77), 20],
]) {
  test(`a backlog of ${name} is sent without pauses`, async () => {
    const [atOnce, all] = await countMessages(write);
    // The last message can have room, and then waits for more.
    assert.ok(atOnce >= messages - 1, `${atOnce} of ${all} messages were sent at once.`);
    assert.equal(all, messages);
  });
}

test('a buffer has no backlog once its next message has room', async () => {
  const [, all] = await countMessages((buffer) => {
    events(3, 3000)(buffer);
    const before = buffer.hasBacklog;
    buffer.take();
    assert.deepEqual([before, buffer.hasBacklog], [true, false]);
  });
  assert.equal(all, 1);
});

test('the option interval also applies to a backlog', async () => {
  const [atOnce, all] = await countMessages(events(4, 9000), { interval: 0.1 });
  assert.ok(atOnce < 3 && all === 4, `${atOnce} of ${all} messages were sent at once.`);
});
