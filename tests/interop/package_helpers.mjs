// What the tests of the npm package's backend share.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';

export const PATIENCE_MS = 60000;

export const unique = (namespace) => `${namespace}:${randomUUID()}`;

export async function until(read, wanted) {
  const end = Date.now() + PATIENCE_MS;
  while (!isDeepStrictEqual(await read(), wanted) && Date.now() < end) await sleep(30);
  assert.deepEqual(await read(), wanted);
}

/** Runs a worker until `wait` has ended. */
export async function working(relay, jobs, handler, options, wait) {
  const stop = new AbortController();
  const worker = relay.work(jobs, handler, { ...options, stop: stop.signal });
  await wait().finally(() => stop.abort());
  await worker;
}
