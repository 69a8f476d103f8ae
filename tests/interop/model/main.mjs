// The model test: runs the real clients against the real server, with the operations and faults that each seed selects.

import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { format, parseArgs } from 'node:util';
import { BINARY } from '../../browser/node_of_wrs.mjs';
import { realNow } from './clock.mjs';
import { MUTANTS, applyMutant } from './mutants.mjs';
import { planOf } from './plan.mjs';
import { Python } from './python_backend.mjs';
import { Scenario } from './scenario.mjs';
import { Servers } from './servers.mjs';
import { shrink } from './shrink.mjs';
import { loadClients } from './sides.mjs';

const USAGE = `usage: node tests/interop/model/main.mjs [OPTION...] SEED|FIRST..END...

  --server FILE      the server (default: WRS_BIN, or target/debug/wrs)
  --clients DIR      the packages (default: clients)
  --mutant NAME      break the product first: ${Object.keys(MUTANTS).join(', ')}
  --plan FILE        run the plan that a failure has printed, instead of seeds
  --heal SECONDS     the time for catching up after the faults (default: 120)
  --shrink SECONDS   the time for shrinking a failure (default: 60)
  --keep-going       continue after a failure
  --trace            print each step, fault and warning

END is not included. PYTHON names an interpreter that has the Python package's dependencies.`;

// A shorter plan that does not settle costs this much of the time for shrinking.
const SHRINK_HEAL_MS_MAX = 5000;
// New servers keep a restart from getting slower with the data of earlier seeds.
const RUNS_PER_SERVER = 40;
const VIOLATIONS_SHOWN = 3;
const DETAIL_CHARS_MAX = 1500;
const TRACE_LINES_MAX = 100;
const TRACE_CHARS_MAX = 300;

const { values: options, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    server: { type: 'string', default: BINARY },
    clients: { type: 'string', default: fileURLToPath(new URL('../../../clients', import.meta.url)) },
    mutant: { type: 'string' },
    plan: { type: 'string' },
    heal: { type: 'string', default: '120' },
    shrink: { type: 'string', default: '60' },
    'keep-going': { type: 'boolean' },
    trace: { type: 'boolean' },
    help: { type: 'boolean' },
  },
});

function parseSeeds(text) {
  const [, first, end = Number(first) + 1] = /^(\d+)(?:\.\.(\d+))?$/.exec(text) ?? [];
  return first === undefined ? [NaN] : Array.from({ length: end - first }, (_, index) => Number(first) + index);
}

const seeds = positionals.flatMap(parseSeeds);
const isValid = (seeds.length > 0) !== Boolean(options.plan) && !seeds.includes(NaN) && [undefined, ...Object.keys(MUTANTS)].includes(options.mutant);
if (options.help || !isValid) {
  console.error(USAGE);
  process.exit(options.help ? 0 : 2);
}

/** How often each step, fault and outcome has occurred. It shows that the seeds reach what they are meant to check. */
const counts = {};
const count = (name) => { counts[name] = (counts[name] ?? 0) + 1; };
let crashes = [];
/** Timing differs between runs of a seed, so a failure also shows what has happened in its run. */
let trace = [];

function note(event, detail) {
  count(event === 'step' ? JSON.parse(detail).do : event);
  const line = `${(realNow() / 1000).toFixed(3)} ${event} ${detail.split('\n')[0].slice(0, TRACE_CHARS_MAX)}`;
  if (options.trace) console.log(line);
  else trace = [...trace, line].slice(-TRACE_LINES_MAX);
}

function countOutcomes({ publishes, jobRuns, page }) {
  for (const { result } of publishes) count(result?.error ? `publish ${result.error.code ?? 'failed'}` : 'publish confirmed');
  for (const { hasReturned } of jobRuns) count(hasReturned ? 'job returned' : 'job interrupted');
  for (const { kind, snapshots, sessions } of page?.views.values() ?? []) {
    if (kind === 'stream') count(`stream ${snapshots.findLast(({ status }) => status !== 'waiting')?.status ?? 'waiting'}`);
    if (sessions.some(({ events }) => events.some(({ isGap }) => isGap))) count('view with gap');
  }
}

const { directory, tamper } = applyMutant(options.mutant, options.clients);
const world = { servers: null, clients: await loadClients(directory), python: new Python(directory), note, warnings: [], tamper };
let runs = 0;

async function run(plan, healMsMax) {
  if (runs++ % RUNS_PER_SERVER === 0) {
    await world.servers?.stop();
    world.servers = new Servers(options.server);
    await Promise.all([world.servers.start(), world.python.ready()]);
  }
  crashes = [];
  trace = [];
  world.warnings = [];
  const { violations, record } = await new Scenario(world, plan).run(healMsMax);
  countOutcomes(record);
  if (world.servers.fault) violations.push({ rule: 'server-log', detail: world.servers.fault });
  return [...crashes, ...violations];
}

async function report(name, plan, violations) {
  console.log(`FAILED ${name} (${plan.store}, ${plan.transport})`);
  for (const { rule, detail } of violations.slice(0, VIOLATIONS_SHOWN)) console.log(`  ${rule}: ${detail.slice(0, DETAIL_CHARS_MAX)}`);
  if (trace.length) console.log(`What has happened:\n  ${trace.join('\n  ')}`);
  const stillFails = async (steps) => (await run({ ...plan, steps }, SHRINK_HEAL_MS_MAX)).some(({ rule }) => rule === violations[0].rule);
  const steps = await shrink(plan.steps, stillFails, options.shrink * 1000);
  console.log(`The plan with ${steps.length} of ${plan.steps.length} steps, for --plan:`);
  console.log(`{"store":"${plan.store}","transport":"${plan.transport}","steps":[\n${steps.map((step) => `  ${JSON.stringify(step)}`).join(',\n')}\n]}`);
}

console.warn = (...parts) => {
  world.warnings.push(format(...parts));
  note('warning', format(...parts));
};
// An exception that escapes from a client would end the application.
process.on('uncaughtException', (error) => crashes.push({ rule: 'no-crash', detail: error.stack ?? String(error) }));
// The handlers for `exit` end the servers.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

const plans = options.plan ? [[options.plan, JSON.parse(readFileSync(options.plan, 'utf8'))]] : seeds.map((seed) => [`seed ${seed}`, planOf(seed)]);
let passed = 0;
let status = 1;
try {
  for (const [name, plan] of plans) {
    if (options.trace) console.log(`${name} (${plan.store}, ${plan.transport})`);
    const violations = (await run(plan, options.heal * 1000)).filter(({ rule }) => MUTANTS[options.mutant]?.rules.includes(rule) ?? true);
    if (!violations.length) {
      passed += 1;
      continue;
    }
    await report(name, plan, violations);
    if (!options['keep-going']) break;
  }
  console.log(`Counts: ${JSON.stringify(Object.fromEntries(Object.entries(counts).sort()))}`);
  console.log(`${passed} of ${plans.length} passed in ${Math.round(realNow() / 1000)} s.`);
  status = Number(passed < plans.length);
} catch (error) {
  console.error(error);
}
await Promise.all([world.servers?.stop(), world.python.stop()]);
process.exit(status);
