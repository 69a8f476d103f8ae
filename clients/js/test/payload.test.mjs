// The Base64 of binary messages in `wrs.js`.

import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { test } from 'node:test';
import { decode, encode } from '../src/payload.js';

test('binary data of any length is encoded and decoded like Node.js does', async () => {
  for (const length of [0, 1, 2, 3, 7999, 8000, 8001, 16_000, 2 << 20]) {
    const bytes = randomBytes(length);
    const message = await encode(new Blob([bytes]));
    assert.ok(message.data === bytes.toString('base64'), `encoding ${length} bytes`);
    assert.ok(bytes.equals(new Uint8Array(decode(message).data)), `decoding ${length} bytes`);
  }
});

test('a large message is encoded in chunks, and decoded without an iterator', async (t) => {
  const blob = new Blob([randomBytes(50_000)]);
  const fromCharCode = t.mock.method(String, 'fromCharCode');
  const message = await encode(blob);
  assert.equal(fromCharCode.mock.callCount(), 7);
  const iterator = t.mock.method(String.prototype, Symbol.iterator);
  decode(message);
  assert.equal(iterator.mock.callCount(), 0);
});
