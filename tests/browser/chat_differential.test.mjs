// Fixed seeds of the differential test of conversations. It runs in a process of its own, because it replaces the timers.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const MAIN = fileURLToPath(new URL('chat_differential/main.mjs', import.meta.url));
const SEEDS = process.env.WRS_TEST_NIGHTLY ? '0..20' : '0..6';
const RUN_MS_MAX = 10 * 60_000;

test("a page behaves as it does with the SDK's own transport", async () => {
  await promisify(execFile)(process.execPath, [MAIN, SEEDS], { timeout: RUN_MS_MAX }).catch(({ stdout, message }) => assert.fail(stdout + message));
});
