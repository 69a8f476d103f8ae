// The model test of conversations. tests/SIMULATORS.md describes it.
// Usage: node main.mjs [--trace] [MUTANT=]SEEDS...   SEEDS is a number, or a range such as 0..1000.

import { setMaxListeners } from 'node:events';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { Random } from '../../interop/model/random.mjs';
import { NAMESPACES, PACKAGES } from '../agent.mjs';
import { importReleasedChat, importServer } from '../chat_packages.mjs';
import { startNode } from '../node_of_wrs.mjs';
import { SETTINGS } from '../users.mjs';

/** Faults that the test must notice, each as a violation of `rule`. */
const MUTANTS = {
  'no-version-check': { rule: 'nothing-lost', edits: [['memory-store.js', '(rows.get(key)?.version ?? null) !== version', 'false']] },
  'no-claim': { rule: 'run-once', edits: [['conversation.js', 'isClaimed: true', 'isClaimed: false']] },
  'no-dropped-check': { rule: 'nothing-lost', edits: [['state.js', 'losesUnseen || ', '']] },
  'no-user-check': { rule: 'same-user', edits: [['index.js', 'expectedUser !== user', 'false']] },
  'no-deadline': { rule: 'wait-ends', edits: [['inspect.js', 'Date.now() - SILENCE_MS_MAX', '0']] },
  'no-rebuild': { rule: 'partial-is-kept', edits: [['inspect.js', 'draft.add(chunk)', '']] },
  'no-save-retry': { rule: 'whole-is-saved', edits: [['writer.js', 'STORE_OUTAGE_SECONDS_MAX = 120', 'STORE_OUTAGE_SECONDS_MAX = 0']] },
  'no-replacement': { rule: 'whole-is-saved', edits: [['row.js', 'if (!storable) throw', 'throw']] },
  'no-reduction': { rule: 'wait-ends', edits: [['save-answer.js', 'if (isRefusal) refusals++', 'if (isRefusal && now() >= deadline) throw error']] },
  'no-watchdog': { rule: 'no-step-after-end', edits: [['watchdog.js', 'this.#sender.silenceMs < SILENCE_MS_MAX', 'true']] },
};

const { values: { trace }, positionals } = parseArgs({ options: { trace: { type: 'boolean' } }, allowPositionals: true });
const dataDir = mkdtempSync(join(existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'wrs-chat-'));
const node = await startNode({ ...SETTINGS, WRS_SHARDS: '1', WRS_NAMESPACES: JSON.stringify(NAMESPACES), WRS_DATA_DIR: dataDir });
process.on('exit', () => {
  node.kill();
  rmSync(dataDir, { recursive: true, maxRetries: 5 });
});
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
const { chatTransport: releasedTransport } = await importReleasedChat();
// These modules replace the timers, which the server's start still needs.
const { simulate } = await import('./clock.mjs');
const { World } = await import('./world.mjs');
setMaxListeners(0);
// Every request creates an `AbortError`, whose stack trace is slow to build.
if (!trace) Error.stackTraceLimit = 0;

const loadProducts = (mutant) => Promise.all(Object.entries(PACKAGES).map(async ([version, names]) => ({
  ...await importServer(version, MUTANTS[mutant]?.edits),
  ai: await import(names.ai),
  Chat: (await import(names.react)).Chat,
  releasedTransport,
})));

function runSeed(products, seed) {
  const random = new Random(seed);
  Math.random = () => random.fraction();
  return simulate(async () => {
    const world = new World(node.origin, products[seed % products.length], seed);
    console.warn = console.error = (...parts) => world.log(parts.map(String).join(' '));
    await world.run();
    if (trace) console.log(world.trace.join('\n'));
    return world;
  });
}

/** Returns whether all seeds have passed or, with a mutant, whether one has noticed it. */
async function runArgument(argument) {
  const [, mutant, first, end = Number(first) + 1] = /^(?:([\w-]+)=)?(\d+)(?:\.\.(\d+))?$/.exec(argument) ?? [];
  if (!first || (mutant && !MUTANTS[mutant])) throw new Error(`Expected [MUTANT=]SEEDS with one of ${Object.keys(MUTANTS).join(', ')}.`);
  const products = await loadProducts(mutant);
  let failures = 0;
  for (let seed = Number(first); seed < Number(end); seed++) {
    const world = await runSeed(products, seed);
    const violation = world.checks.violations.find(({ rule }) => !mutant || rule === MUTANTS[mutant].rule);
    if (!violation) continue;
    if (!mutant && !trace) console.log(world.trace.join('\n'));
    console.log(`${mutant ?? 'FAILED'}: seed ${seed} breaks ${violation.rule}: ${violation.detail}`);
    if (mutant) return true;
    failures++;
  }
  console.log(mutant ? `FAILED: no seed has noticed ${mutant}` : `${argument}: ${end - first - failures} passed, ${failures} failed`);
  return !mutant && failures === 0;
}

let hasPassed = positionals.length > 0;
for (const argument of positionals) hasPassed = await runArgument(argument) && hasPassed;
process.stdout.write('', () => process.exit(hasPassed ? 0 : 1));
