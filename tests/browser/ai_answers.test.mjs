// How `chatRoute` runs and saves answers: of real sizes, with a store that fails or refuses them, and in a process that thaws.

import assert from 'node:assert/strict';
import { describe, mock, test } from 'node:test';
import { z } from 'zod';
import { PACKAGES, createModel, runAgent } from './agent.mjs';
import { ANSWERED, Application, DURING_TOOL, asJson, lines, relay, show, soon } from './ai_application.mjs';
import { importServer } from './chat_packages.mjs';

const { ReadableStream, Request } = globalThis;
const servers = { 6: await importServer(6), 7: await importServer(7) };
const warn = mock.method(console, 'warn', () => {});

const LARGE = { rows: Array(10_000).fill('a row') };
const REDUCED = 'The answer could not be saved completely.';
const prompt = (text) => ({ id: text, role: 'user', parts: [{ type: 'text', text }] });
const say = (delta) => [{ type: 'text-start', id: 'a' }, { type: 'text-delta', id: 'a', delta }, { type: 'text-end', id: 'a' }];
const call = (toolCallId, output) => [
  { type: 'tool-input-available', toolCallId, toolName: 'search', input: {} },
  { type: 'tool-output-available', toolCallId, output },
];
const callsOf = (message) => message?.parts.filter(({ toolCallId }) => toolCallId) ?? [];
const warningsAbout = ({ user }) => warn.mock.calls.map((each) => each.arguments.join(' ')).filter((line) => new RegExp(`${user}\\b`).test(line));

/** Whether a `jsonb` column would refuse the value. */
function hasBadText(value) {
  if (typeof value === 'string') return value.includes('\0') || !value.isWellFormed();
  return Object.entries(value ?? {}).flat().some(hasBadText);
}

class StoreApplication extends Application {
  syncOptions = {};
  background = [];
  /** A save throws if this returns true. */
  fails = () => false;

  constructor(t, version, run = (turn) => runAgent(version, turn, { toolResult: this.tool.promise })) {
    super(t, version);
    const { chatRoute, memoryStore } = servers[version];
    const memory = this.memory = memoryStore();
    Object.defineProperty(this, 'conversation', { get: () => memory.load(this.user, 'a chat')?.value ?? { messages: [], stream: null } });
    const save = (user, id, value, rowVersion) => {
      if (this.fails(value)) throw new Error('The database says no.');
      return memory.save(user, id, value, rowVersion);
    };
    this.route = chatRoute({ relay, store: { load: memory.load, save }, user: () => this.user, run, waitUntil: (work) => this.background.push(work) });
    t.after(() => Promise.all(this.background));
  }

  handle(init, path = '/?id=a chat') {
    return this.route[init.method](new Request(`http://localhost${path}`, init));
  }

  async load() {
    return (await this.handle({ method: 'GET' })).json();
  }

  /** Runs a turn to its end, and returns the last saved message. */
  async turn(message) {
    const response = await this.handle({ method: 'POST', body: JSON.stringify({ id: 'a chat', messages: [message], wrs: {} }) });
    assert.equal(response.status, 200);
    await Promise.all(this.background);
    assert.equal(this.conversation.stream, null);
    return this.conversation.messages.at(-1);
  }

  /** Saves a turn whose writer has died after it had sent `events`. */
  async abandon(events) {
    const stream = `stream:${this.user}:dead`;
    await relay.publish(stream, { attempt: 1, writer: 'dead', index: 0, events: [{ type: 'start', messageId: 'answer' }, ...events] });
    await relay.closeStream(stream);
    this.memory.save(this.user, 'a chat', { messages: [prompt('hello')], stream }, null);
  }
}

const scripted = (t, chunks, version = 7) => new StoreApplication(t, version, () => ReadableStream.from(chunks));

describe('a store that fails or refuses', { concurrency: true }, () => {
  test('text that the store refuses is replaced, in answers and in results from the page', async (t) => {
    const output = { 'key\0': ['Page\0one', 'Great \ud83d', '\ude00 😀', '\\u0000 \\\0'] };
    const replaced = { 'key�': ['Page�one', 'Great �', '� 😀', '\\u0000 \\�'] };
    const [strict, tolerant] = [new StoreApplication(t, 7), new StoreApplication(t, 7)];
    strict.fails = hasBadText;
    for (const [app, wanted] of [[strict, replaced], [tolerant, output]]) {
      app.tool.resolve(output);
      const answer = await app.turn(prompt('weather Oslo, locate me'));
      Object.assign(callsOf(answer)[1], { state: 'output-available', output });
      assert.deepEqual(callsOf(await app.turn(answer)).map((each) => each.output), [wanted, wanted]);
      assert.equal((await app.load()).wrs.error, null);
    }
    assert.match(warningsAbout(strict)[0], /were replaced/);
  });

  test('an outage at the last save loses neither a large output nor an approval', async (t) => {
    const app = new StoreApplication(t, 7);
    const [tab] = await app.openTabs(1);
    tab.chat.sendMessage({ text: 'weather Oslo, book Oslo' });
    await soon(() => callsOf(tab.chat.lastMessage).length, 2);
    // These are more failures than a refusal takes.
    let failures = 0;
    app.fails = () => ++failures <= 16;
    app.tool.resolve(LARGE);
    await app.agree([tab], ['weather Oslo, book Oslo', 'Let me check. [output-available] [approval-requested]']);
    assert.deepEqual([callsOf(tab.chat.lastMessage)[0].output, tab.errors], [LARGE, []]);
  });

  test('an answer that is too large loses only its large values, and says so', async (t) => {
    const file = { type: 'file', mediaType: 'image/png', url: 'x'.repeat(30_000) };
    const app = scripted(t, [...say('Here.'), ...call('small', 'kept'), ...call('large', LARGE), file]);
    app.fails = (value) => JSON.stringify(value).length > 20_000;
    const [tab] = await app.openTabs(1);
    await tab.chat.sendMessage({ text: 'search' });
    await show([tab], 'error', ['search', 'Here. [output-available] [output-error]']);
    const [, small, large, ...rest] = app.conversation.messages[1].parts;
    assert.deepEqual([small.output, large.errorText, rest], ['kept', 'The tool has run, but its result could not be saved.', []]);
    assert.deepEqual([tab.errors, (await app.load()).wrs.error], [[REDUCED], REDUCED]);
    assert.match(warningsAbout(app).join(), /refuses the answer.*The database says no/);
  });

  test('a reduced answer keeps what earlier turns have saved of it', async (t) => {
    const { convertToModelMessages, validateUIMessages } = await import('ai');
    const app = scripted(t, [{ type: 'tool-output-available', toolCallId: 'book', output: 'refused' }, ...say(`${'x'.repeat(999)}😀 refused`)]);
    const book = { type: 'tool-book', toolCallId: 'book', input: { city: 'Oslo' }, state: 'approval-requested', approval: { id: 'a' } };
    const earlier = { type: 'tool-search', toolCallId: 'search', input: {}, state: 'output-available', output: LARGE };
    app.memory.save(app.user, 'a chat', { messages: [{ id: 'a', role: 'assistant', metadata: { cost: 1 }, parts: [earlier, book] }], stream: null }, null);
    app.fails = (value) => JSON.stringify(value).includes('refused');
    const approval = { id: 'a', approved: true };
    const answer = await app.turn({ id: 'a', role: 'assistant', parts: [earlier, { ...book, state: 'approval-responded', approval }] });
    assert.deepEqual([answer.metadata, ...answer.parts], [
      { cost: 1 },
      earlier,
      { ...book, approval, state: 'output-error', errorText: 'The tool has run, but its result could not be saved.' },
      { type: 'text', state: 'done', text: `${'x'.repeat(999)}…` },
    ]);
    await convertToModelMessages(await validateUIMessages({ messages: [answer] }));
  });

  test("a dead writer's turn ends even if the store takes no version of its answer", async (t) => {
    const app = scripted(t, []);
    app.fails = (value) => JSON.stringify(value).includes('refused');
    await app.abandon(say('refused'));
    await app.load();
    await Promise.all(app.background);
    const { messages, stream, wrs } = await app.load();
    assert.deepEqual([lines(messages), stream, wrs.error], [['hello'], null, REDUCED]);
  });

  test('a failing store is not reported as a failure of wrs, and reduces nothing', async (t) => {
    const app = scripted(t, []);
    app.fails = () => true;
    await app.abandon(say('Kept.'));
    await soon(async () => (await app.load()).wrs.isRelayDown, false);
    await Promise.all(app.background);
    assert.notEqual(app.conversation.stream, null);
    app.fails = () => false;
    await soon(async () => lines((await app.load()).messages), ['hello', 'Kept.']);
  });
});

for (const version of Object.keys(PACKAGES)) {
  const ai = await import(PACKAGES[version].ai);

  describe(`answers of a real size with ai ${version}`, { concurrency: true }, () => {
    test('a large output stays pending until the turn ends, and the next step then starts by itself', async (t) => {
      const app = new StoreApplication(t, version);
      const outputs = new Set();
      const [tab] = await app.openTabs(1, {
        sendAutomaticallyWhen: ai.lastAssistantMessageIsCompleteWithToolCalls,
        onToolCall: ({ toolCall: { toolName, toolCallId } }) => { if (toolName === 'locate') tab.chat.addToolOutput({ toolCallId, output: 'Oslo' }); },
      });
      tab.chat['~registerMessagesCallback'](() => outputs.add(typeof callsOf(tab.chat.lastMessage)[0]?.output));
      app.tool.resolve(LARGE);
      await tab.chat.sendMessage({ text: 'weather Oslo, locate me' });
      await app.agree([tab], ['weather Oslo, locate me', 'Let me check. [output-available] [output-available] That is all.']);
      assert.deepEqual([[...outputs], callsOf(tab.finishes[0].message)[0].output], [['undefined', 'object'], LARGE]);
    });

    test('a large output appears later if its load fails', async (t) => {
      const app = new StoreApplication(t, version);
      const [tab] = await app.openTabs(1);
      tab.chat.sendMessage({ text: 'weather Oslo' });
      await show([tab], 'streaming', DURING_TOOL);
      app.intercept = () => (tab.finishes.length ? undefined : new globalThis.Response('', { status: 500 }));
      app.tool.resolve(LARGE);
      await app.agree([tab], ANSWERED);
      assert.deepEqual(tab.errors, []);
    });

    test("the saved answer is the one that the SDK's reader builds", async (t) => {
      const preliminary = (output) => ({ type: 'tool-output-available', toolCallId: 'a', output, preliminary: true });
      const draft = (data, fields) => ({ type: 'data-draft', id: 'a', data, ...fields });
      const reset = version === '7' ? [{ type: 'start-step' }, draft(1, { id: 'b' }), { type: 'reset-step' }, draft(2, { id: 'b' })] : [];
      const chunks = [
        { type: 'start-step' }, draft(1), ...say('One.'), draft(2), draft(3, { transient: true }), draft(4, { id: undefined }), draft(5, { id: undefined }),
        call('a')[0], preliminary(1), preliminary(2), call('a', 3)[1], ...reset, { type: 'message-metadata', messageMetadata: { cost: 1 } },
        { type: 'finish-step' }, { type: 'start-step' }, { type: 'finish-step' }, { type: 'finish' },
      ];
      const misfit = { type: 'text-delta', id: 'unknown', delta: 'x' };
      for (const script of [chunks, [...chunks.slice(0, 6), misfit, ...chunks.slice(6)]]) {
        const app = scripted(t, script, version);
        let answer;
        // The store would hide undefined fields.
        app.fails = ({ messages }) => { answer = messages[1]; };
        await app.turn(prompt('hello'));
        let wanted;
        for await (wanted of ai.readUIMessageStream({ stream: ReadableStream.from(asJson(script)) }));
        assert.deepEqual(answer, { ...asJson(wanted), id: answer.id });
      }
    });
  });

  // These tests replace globals, so they run alone.
  describe(`the backend's process with ai ${version}`, () => {
    test('saving copies no message for each step', async (t) => {
      const clone = t.mock.method(globalThis, 'structuredClone');
      const copiesFor = async (steps) => {
        clone.mock.resetCalls();
        const answer = await scripted(t, Array.from({ length: steps }, (_, step) => call(`call${step}`, step)).flat(), version).turn(prompt('hello'));
        assert.equal(callsOf(answer).length, steps);
        return clone.mock.callCount();
      };
      assert.equal(await copiesFor(100), await copiesFor(1));
    });

    for (const [seconds, mails, error] of [[15, 1, null], [31, 0, 'The answer was interrupted.']]) {
      test(`after a freeze of ${seconds} seconds, a tool that checks its signal runs ${mails} times`, async (t) => {
        let sent = 0;
        const execute = (input, { abortSignal }) => abortSignal.throwIfAborted() ?? ++sent;
        const app = new StoreApplication(t, version, async ({ signal }) => {
          const model = await createModel(version);
          const { now } = Date;
          // No timer and no request comes between this jump and the tool.
          const onInputAvailable = () => { t.mock.method(Date, 'now', () => now() + seconds * 1000); };
          return ai.streamText({ model, prompt: 'mail Ada', tools: { mail: { inputSchema: z.object({}), onInputAvailable, execute } }, abortSignal: signal });
        });
        await app.turn(prompt('mail Ada'));
        assert.deepEqual([sent, (await app.load()).wrs.error], [mails, error]);
      });
    }
  });
}

// Since version 7.1.17, the end of a step says which tools still run, and which results of earlier steps have arrived.
describe('tools that outlast their step, with ai 7', { concurrency: true }, () => {
  const [input, output] = call('slow', 'found');
  const running = { type: 'tool-result', toolCallId: 'slow', toolName: 'search', output: { type: 'text', value: 'Still running.' } };
  const first = [{ type: 'start-step' }, input, { type: 'finish-step', runningToolResults: [running] }];
  const second = [{ type: 'start-step' }, ...say('Waiting.'), output, { type: 'finish-step', lateToolCallIds: ['slow'] }];
  const stepsOf = ({ parts }) => parts.filter(({ type }) => type === 'step-start');
  const steps = [{ type: 'step-start', runningToolResults: [running] }, { type: 'step-start', lateToolCallIds: ['slow'] }];

  for (const [field, chunks, count] of [['runningToolResults', first, 1], ['lateToolCallIds', [...first, ...second], 2]]) {
    test(`the last step is saved with its ${field}, as the SDK's reader builds it`, async (t) => {
      const { readUIMessageStream } = await import('ai');
      const script = [...chunks, { type: 'start-step' }, { type: 'finish-step' }, { type: 'finish' }];
      const answer = await scripted(t, script).turn(prompt('hello'));
      let wanted;
      for await (wanted of readUIMessageStream({ stream: ReadableStream.from(asJson(script)) }));
      assert.deepEqual([answer, stepsOf(answer)], [{ ...asJson(wanted), id: answer.id }, steps.slice(0, count)]);
    });
  }

  test("a dead writer's last step is saved with its data", async (t) => {
    const app = scripted(t, []);
    await app.abandon([...first, ...second]);
    await app.load();
    await Promise.all(app.background);
    assert.deepEqual(stepsOf((await app.load()).messages[1]), steps);
  });
});

test('chunks that wait share a message, up to maxChunkBytes', async (t) => {
  let stream;
  const app = new StoreApplication(t, 7, () => {
    ({ stream } = app.conversation);
    return ReadableStream.from(Array(50).fill({ type: 'data-draft', data: 'é'.repeat(5000), transient: true }));
  });
  await app.turn(prompt('write'));
  const drafts = (await relay.history(stream)).map((event) => event.json().events?.filter(({ data }) => data).length ?? 0);
  assert.deepEqual([Math.max(...drafts), drafts.reduce((sum, each) => sum + each)], [5, 50]);
});

test("a model that is faster than the stream waits, instead of overflowing the writer's buffer", async (t) => {
  const draft = { type: 'data-draft', data: 'x'.repeat(59_000), transient: true };
  const app = scripted(t, [...Array(150).fill(draft), ...say('Done.')]);
  assert.deepEqual([lines([await app.turn(prompt('write'))]), (await app.load()).wrs.error], [['Done.'], null]);
});
