// What an answer's stream stores, and for how long: drafts, transient data, and the expiry after a save.

import assert from 'node:assert/strict';
import { describe, mock, test } from 'node:test';
import { Relay } from '../../clients/js/backend/index.js';
import { NAMESPACES } from './agent.mjs';
import { Application, asJson, relay, show, soon } from './ai_application.mjs';
import { RouteApplication } from './ai_route_application.mjs';
import { startNode } from './node_of_wrs.mjs';
import { SETTINGS, sign } from './users.mjs';

const warn = mock.method(console, 'warn', () => {});

const PROMPT = { id: 'prompt', role: 'user', parts: [{ type: 'text', text: 'write' }] };
const CALL = { type: 'tool-input-available', toolCallId: 'a', toolName: 'write', input: {} };
const preliminary = (output) => ({ type: 'tool-output-available', toolCallId: 'a', output, preliminary: true });
const stored = (data, id = 'a') => ({ type: 'data-draft', id, data });
const versions = (count) => Array.from({ length: count }, (unused, index) => 'x'.repeat(20_000 * (index + 1) / count));

/** Runs a turn to its end, and returns the chunks in its stream. */
async function streamedBy(t, chunks) {
  const app = new RouteApplication(t, 7, { run: () => globalThis.ReadableStream.from(chunks) });
  const { stream } = await (await app.post(PROMPT)).json();
  await Promise.all(app.background);
  return (await relay.history(stream)).flatMap((message) => message.json().events ?? []);
}

describe('the stream of an answer', { concurrency: true }, () => {
  test('has few versions of interleaved drafts, always the last ones, and every other chunk', async (t) => {
    const others = (index) => [{ type: 'data-delta', data: index }, { type: 'data-delta', id: 'a', data: index, transient: true }];
    const drafts = versions(200);
    const startedAt = performance.now();
    const streamed = await streamedBy(t, [CALL, ...drafts.flatMap((draft, index) => [preliminary(draft), stored(draft), ...others(index)]), { type: 'error', errorText: 'No.' }]);
    const ofType = (type) => streamed.filter((chunk) => chunk.type === type);
    assert.deepEqual(ofType('data-delta'), drafts.flatMap((draft, index) => others(index)));
    assert.deepEqual([ofType('tool-output-available').at(-1).output, ofType('data-draft').at(-1).data], [drafts.at(-1), drafts.at(-1)]);
    // All versions have 4 MB. The limit is the rate, plus the burst and the last versions.
    const bytes = JSON.stringify(streamed).length;
    assert.ok(bytes < 200_000 + 40 * (performance.now() - startedAt), `${bytes} bytes`);
  });

  test('keeps the order of small updates, of parts, and of a draft and what ends it', async (t) => {
    const small = [stored('loading'), stored('half'), stored('done'), { type: 'data-end', data: 1, transient: true }];
    assert.deepEqual((await streamedBy(t, small)).slice(1), small);
    const drafts = versions(20);
    for (const [toChunk, end] of [[preliminary, { type: 'tool-output-available', toolCallId: 'a', output: 1 }], [stored, { type: 'reset-step' }]]) {
      const streamed = await streamedBy(t, [CALL, ...drafts.map((draft) => toChunk(draft)), stored(1, 'new'), { type: 'text-start', id: 'a' }, end]);
      assert.deepEqual(streamed.filter(({ type, id }) => id === 'new' || type === 'text-start').map(({ id }) => id), ['new', 'a']);
      assert.deepEqual([streamed.findLast(({ data, output }) => (data ?? output)?.length), streamed.at(-1)], [toChunk(drafts.at(-1)), end]);
    }
  });

  test('gets the last versions of more drafts than the throttle holds', async (t) => {
    const ids = Array.from({ length: 30 }, (unused, index) => String(index));
    const last = ids.map((id) => stored('x'.repeat(50_000), id));
    const app = new RouteApplication(t, 7, {
      async* run() {
        yield* [...ids.map((id) => stored('', id)), ...last];
        await app.tool.promise;
      },
    });
    const [tab] = await app.openTabs(1);
    tab.chat.sendMessage({ text: 'write' });
    await soon(() => tab.chat.lastMessage?.parts.filter(({ data }) => data).length, ids.length);
    assert.deepEqual(asJson(tab.chat.lastMessage.parts), last);
    app.tool.resolve();
  });

  test('carries large transient data through a server that limits messages to 64 KiB', async (t) => {
    const node = await startNode({ ...SETTINGS, WRS_MAX_MESSAGE_SIZE: '64KiB', WRS_NAMESPACES: JSON.stringify({ ...NAMESPACES, jobs: undefined }) });
    const sent = ['"\\\n€😀'.repeat(20_000), '€'.repeat(30_000), 'x'.repeat(1024 * 1024), 'small'].map((data) => ({ type: 'data-file', data, transient: true }));
    const app = new RouteApplication(t, 7, { relay: new Relay(node.origin, SETTINGS.WRS_AUTH_TOKEN), run: () => globalThis.ReadableStream.from(sent) });
    const received = [];
    const [tab] = await app.openTabs(1, { url: node.origin, token: sign(app.user), onData: (chunk) => received.push(chunk) });
    t.after(() => node.stop());
    await tab.chat.sendMessage({ text: 'write' });
    assert.deepEqual([received, tab.errors], [sent.with(2, { type: 'data-wrs-omitted', data: { type: 'data-file' }, transient: true }), []]);
    assert.ok(warn.mock.calls.some((call) => /transient chunk of the type data-file/.test(call.arguments.join())));
  });

  test('can be incomplete without an error once its answer is saved', async (t) => {
    const app = new Application(t, 7);
    const events = [{ type: 'text-start', id: 'a' }, { type: 'text-delta', id: 'a', delta: 'Let' }];
    app.startAnswer = ({ stream }) => relay.publish(stream, { attempt: 1, writer: 'a', index: 0, events });
    const [tab] = await app.openTabs(1);
    tab.chat.sendMessage({ text: 'write' });
    await show([tab], 'streaming', ['write', 'Let']);
    const { messages, stream } = app.conversation;
    await app.save({ messages: [...messages, { id: 'answer', role: 'assistant', parts: [{ type: 'text', text: 'Let me.' }] }], stream: null });
    await app.reloaded();
    await relay.publish(stream, { attempt: 1, writer: 'a', index: 2 });
    await app.agree([tab], ['write', 'Let me.']);
    assert.deepEqual(tab.errors, []);
  });

  test('expires minutes after its answer is saved, and not before', async (t) => {
    const saving = Promise.withResolvers();
    const mayEnd = Promise.withResolvers();
    const app = new RouteApplication(t, 7, { run: () => globalThis.ReadableStream.from([stored(1)]) });
    const { save } = app.store;
    app.store.save = async (user, id, value, version) => {
      if (!value.stream) await (saving.resolve() ?? mayEnd.promise);
      return save(user, id, value, version);
    };
    const { stream } = await (await app.post(PROMPT)).json();
    const readTimeout = async () => (await relay.request('GET', `/channels/${stream}`)).data.timeout;
    await saving.promise;
    const before = await readTimeout().finally(mayEnd.resolve);
    await Promise.all(app.background);
    assert.deepEqual([before === 300_000, await readTimeout(), (await relay.history(stream)).isClosed], [false, 300_000, true]);
  });

  const step = { type: 'start-step' };
  const output = { type: 'tool-output-available', toolCallId: 'a', output: 1 };
  for (const [ending, chunks, isKept] of [
    ["a call of a page's tool", [CALL], true],
    ["a step after a call of a page's tool", [CALL, step, stored(1)], true],
    ['a result, after which a page can ask for the next step', [CALL, output], true],
    ['a step after a result', [CALL, output, step, stored(1)], false],
    ["a result of a provider's tool", [{ ...CALL, providerExecuted: true }, { ...output, providerExecuted: true }], false],
    ["a provider's tool that needs approval", [{ ...CALL, providerExecuted: true }, { type: 'tool-approval-request', toolCallId: 'a', approvalId: 'b' }], true],
    ['an error after a call', [CALL, { type: 'error', errorText: 'No.' }], false],
  ]) {
    test(`${isKept ? 'is kept for an offline tab' : 'expires soon'} if it ends with ${ending}`, async (t) => {
      const app = new RouteApplication(t, 7, { run: () => globalThis.ReadableStream.from([step, ...chunks]) });
      const { stream } = await (await app.post(PROMPT)).json();
      // The turn adds further work before it ends.
      for (const work of app.background) await work;
      assert.equal((await relay.request('GET', `/channels/${stream}`)).data.timeout !== 300_000, isKept);
    });
  }
});
