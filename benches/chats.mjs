// Compares what a long answer costs a backend with `chatRoute` and with the AI SDK alone. README.md has the command.
// Usage: node benches/chats.mjs [STEPS...]

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay } from '../clients/js/backend/index.js';
import { NAMESPACES, PACKAGES } from '../tests/browser/agent.mjs';
import { importSdk, importServer } from '../tests/browser/chat_packages.mjs';
import { startNode } from '../tests/browser/node_of_wrs.mjs';
import { SETTINGS } from '../tests/browser/users.mjs';

const { ReadableStream, Request } = globalThis;
const ROUNDS = 5;
const MODEL_PAUSE_MS = 10;
// About 20 kB.
const ROWS = Array.from({ length: 200 }, (_, id) => ({ id, name: 'n'.repeat(60), price: id * 1.5, ok: true }));
const MESSAGES = [{ id: 'prompt', role: 'user', parts: [{ type: 'text', text: 'Research' }] }];

async function* step() {
  const id = crypto.randomUUID();
  await sleep(MODEL_PAUSE_MS);
  yield* [{ type: 'text-start', id }, { type: 'text-delta', id, delta: 'Looking.' }, { type: 'text-end', id }];
  yield* [{ type: 'tool-input-start', id, toolName: 'query' }, { type: 'tool-input-delta', id, delta: '{}' }, { type: 'tool-input-end', id }];
  yield { type: 'tool-call', toolCallId: id, toolName: 'query', input: '{}' };
  yield { type: 'finish', finishReason: { unified: 'tool-calls' }, usage: { inputTokens: { total: 1 }, outputTokens: { total: 1 } } };
}

function runAgent(ai, steps) {
  const model = { specificationVersion: 'v3', provider: 'mock', modelId: 'mock', supportedUrls: {}, doStream: async () => ({ stream: ReadableStream.from(step()) }) };
  // The model gets a summary, so that the SDK's cost is not dominated by its prompts.
  const query = { inputSchema: ai.jsonSchema({ type: 'object' }), execute: () => ROWS, toModelOutput: () => ({ type: 'text', value: '200 rows' }) };
  return ai.streamText({ model, prompt: 'Research', tools: { query }, stopWhen: ai.stepCountIs(steps) });
}

/** Sends the answer as the SDK's response, and saves it in `onFinish`. */
async function withSdk({ ai, store, steps }) {
  const onFinish = ({ messages }) => { store.save('ada', 'chat', { messages }, null); };
  const stream = runAgent(ai, steps).toUIMessageStream({ originalMessages: MESSAGES, onFinish });
  await ai.consumeStream({ stream: ai.createUIMessageStreamResponse({ stream }).body });
}

async function withRoute({ ai, store, steps, chatRoute, relay }) {
  let turn;
  const route = chatRoute({ relay, store, user: () => 'ada', run: () => runAgent(ai, steps), waitUntil: (work) => { turn = work; } });
  await route.POST(new Request('http://localhost/', { method: 'POST', body: JSON.stringify({ id: 'chat', messages: MESSAGES }) }));
  await turn;
}

/** Returns milliseconds of CPU time: in all, and the most between two ticks of a timer. */
async function measure(answer, setup) {
  const store = setup.memoryStore();
  const cpuMs = () => Object.values(process.cpuUsage()).reduce((sum, each) => sum + each) / 1000;
  const ticks = [cpuMs()];
  const timer = setInterval(() => ticks.push(cpuMs()), 5);
  await answer({ ...setup, store });
  clearInterval(timer);
  ticks.push(cpuMs());
  const outputs = store.load('ada', 'chat').value.messages.at(-1).parts.filter(({ output }) => output?.length === ROWS.length);
  if (outputs.length !== setup.steps) throw new Error(`${answer.name} has saved ${outputs.length} of ${setup.steps} steps.`);
  return { total: ticks.at(-1) - ticks[0], stall: Math.max(...ticks.slice(1).map((tick, index) => tick - ticks[index])) };
}

function compare(rounds, field) {
  const [sdk, route] = [0, 1].map((side) => rounds.map((round) => round[side][field]).sort((one, other) => one - other)[ROUNDS >> 1]);
  return `${route.toFixed(0)} / ${sdk.toFixed(0)} ms = ${(route / sdk).toFixed(2)}`;
}

globalThis.AI_SDK_LOG_WARNINGS = false;
const dataDir = mkdtempSync(join(tmpdir(), 'wrs-chats-'));
const node = await startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES), WRS_DATA_DIR: dataDir });
try {
  const relay = new Relay(node.origin, SETTINGS.WRS_AUTH_TOKEN);
  console.log('| `ai` | Steps | CPU time, `chatRoute` / SDK | Longest stall, `chatRoute` / SDK |\n|---|---|---|---|');
  for (const version of Object.keys(PACKAGES)) {
    const product = { ...await importServer(version), ai: await importSdk(version), relay };
    for (const steps of process.argv.length > 2 ? process.argv.slice(2).map(Number) : [30, 100]) {
      const rounds = [];
      while (rounds.length < ROUNDS) rounds.push([await measure(withSdk, { ...product, steps }), await measure(withRoute, { ...product, steps })]);
      console.log(`| ${version} | ${steps} | ${compare(rounds, 'total')} | ${compare(rounds, 'stall')} |`);
    }
  }
} finally {
  await node.stop();
  rmSync(dataDir, { recursive: true });
}
