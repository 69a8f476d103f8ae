// Fixed seeds of the model test of conversations, and its mutants. It runs in a process of its own, because it replaces the timers.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

const MAIN = fileURLToPath(new URL('chat_model/main.mjs', import.meta.url));
const RUN_MS_MAX = 15 * 60_000;
// The first seed that notices each mutant. The server's timing can change a run, so later seeds are tried if that one does not.
const MUTANTS = {
  'no-version-check': 9, 'no-claim': 2, 'no-dropped-check': 49, 'no-user-check': 3,
  'no-deadline': 13, 'no-rebuild': 0, 'no-save-retry': 35, 'no-replacement': 22, 'no-reduction': 5, 'no-watchdog': 8,
};
const SEEDS = process.env.WRS_TEST_NIGHTLY ? '0..12' : '0..4';
const SEEDS_PER_MUTANT = 200;
// A chat never loaded again if its user changed before the view of the previous user's channel had lost its data.
const REGRESSION_SEEDS = ['713', '971'];

const run = (seeds) => promisify(execFile)(process.execPath, [MAIN, ...seeds], { timeout: RUN_MS_MAX }).catch(({ stdout, message }) => assert.fail(stdout + message));

test('conversations keep their invariants under faults', () => run([SEEDS, ...REGRESSION_SEEDS]));

test('each mutant breaks an invariant', { skip: !process.env.WRS_TEST_NIGHTLY && 'WRS_TEST_NIGHTLY is not set' }, () =>
  run(Object.entries(MUTANTS).map(([name, seed]) => `${name}=${seed}..${seed + SEEDS_PER_MUTANT}`)));
