// The differential test of conversations. tests/SIMULATORS.md describes it.
// Usage: node main.mjs [--trace] [--sdk VERSION] SEEDS...   SEEDS is a number, or a range such as 0..1000.

import { setMaxListeners } from 'node:events';
import { isDeepStrictEqual, parseArgs } from 'node:util';
import { NAMESPACES, PACKAGES } from '../agent.mjs';
import { importServer } from '../chat_packages.mjs';
import { startNode } from '../node_of_wrs.mjs';
import { SETTINGS } from '../users.mjs';

// Seeds share the clock and nothing else. Together, they wait less often for the server.
const SEEDS_AT_ONCE = 100;

const options = { trace: { type: 'boolean' }, sdk: { type: 'string', multiple: true, default: Object.keys(PACKAGES) } };
const { values: { trace, sdk: versions }, positionals } = parseArgs({ options, allowPositionals: true });
const ranges = positionals.map((argument) => {
  const [, first, end = Number(first) + 1] = /^(\d+)(?:\.\.(\d+))?$/.exec(argument) ?? [];
  if (!first) throw new Error('Expected a seed, or a range such as 0..1000.');
  return { argument, seeds: Array.from({ length: end - first }, (unused, index) => Number(first) + index) };
});

const { conversations, stream } = NAMESPACES;
const node = await startNode({ ...SETTINGS, WRS_SHARDS: '1', WRS_NAMESPACES: JSON.stringify({ conversations, stream }) });
process.on('exit', () => node.kill());
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
// These modules replace the timers, which the server's start still needs.
const { simulate } = await import('../chat_model/clock.mjs');
const { Page } = await import('./page.mjs');
const { PlainSite } = await import('./plain_site.mjs');
const { RelayedSite } = await import('./relayed_site.mjs');
setMaxListeners(0);
globalThis.AI_SDK_LOG_WARNINGS = false;
if (!trace) {
  // Every request creates an `AbortError`, whose stack trace is slow to build.
  Error.stackTraceLimit = 0;
  console.warn = console.error = () => {};
}

/** Returns whether both sites have the same log. */
async function compare(product, seed) {
  const logOf = (Site) => new Page(product, seed, (run) => new Site(product, run, node.origin)).run();
  const [expected, actual] = await Promise.all([PlainSite, RelayedSite].map(logOf));
  const index = [...expected, undefined].findIndex((entry, position) => !isDeepStrictEqual(entry, actual[position]));
  const agreed = index < 0 ? expected : expected.slice(0, index);
  if (trace) for (const entry of agreed) console.log(JSON.stringify(entry));
  if (index < 0) return true;
  console.log(`FAILED: seed ${seed} on ai ${product.version}, after the steps ${agreed.flatMap(({ step }) => step ?? []).join(', ')}`);
  console.log(`  the SDK: ${JSON.stringify(expected[index])}\n  wrs:     ${JSON.stringify(actual[index])}`);
  return false;
}

const products = await Promise.all(versions.map(async (version) => (
  { version, ...await importServer(version), ai: await import(PACKAGES[version].ai), Chat: (await import(PACKAGES[version].react)).Chat })));
let hasPassed = ranges.length > 0;
for (const { argument, seeds } of ranges) {
  for (const product of products) {
    let failures = 0;
    for (let start = 0; start < seeds.length; start += SEEDS_AT_ONCE) {
      const results = await simulate(() => Promise.all(seeds.slice(start, start + SEEDS_AT_ONCE).map((seed) => compare(product, seed))), { overlaps: true });
      failures += results.filter((hasAgreed) => !hasAgreed).length;
    }
    console.log(`${argument} on ai ${product.version}: ${seeds.length - failures} passed, ${failures} failed`);
    hasPassed &&= failures === 0;
  }
}
process.stdout.write('', () => process.exit(hasPassed ? 0 : 1));
