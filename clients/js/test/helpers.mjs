// What the tests of the npm package's backend share.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { isDeepStrictEqual, promisify } from 'node:util';

export const PATIENCE_MS = 60000;

const BUILT_SERVER = fileURLToPath(new URL('../../../target/debug/wrs', import.meta.url));
if (!process.env.WRS_BIN && !existsSync(BUILT_SERVER)) {
  throw new Error('The tests need a server. Run `cargo build`, or set WRS_BIN to its path.');
}
process.env.WRS_BIN = resolve(process.env.WRS_BIN || BUILT_SERVER);
// A proxy variable changes which HTTP client the package uses.
for (const name of Object.keys(process.env)) if (/_proxy$/i.test(name)) delete process.env[name];

/** Runs a module that can import the package by its name. Resolves to its output, or rejects like `execFile`. */
export const runScript = (script, env) =>
  promisify(execFile)(process.execPath, ['--input-type=module', '-e', script], {
    cwd: new URL('.', import.meta.url),
    env: { ...process.env, ...env },
    timeout: PATIENCE_MS,
    killSignal: 'SIGKILL',
  });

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
