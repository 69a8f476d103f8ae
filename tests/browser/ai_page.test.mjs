// The SDK's ordinary features with several tabs, reloads and refusals. chat_differential.test.mjs covers them for one page.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { chatTransport } from '../../clients/js/ai/index.js';
import { INTERRUPTED, endTurn, failedIdsOf, saveRebuilt, saveWritten, toState } from '../../clients/js/ai/server/state.js';
import { UNSENT_PROMPTS_MAX } from '../../clients/js/ai/unsent.js';
import { PACKAGES, runAgent } from './agent.mjs';
import { ANSWERED, DURING_TOOL, lines, show, soon } from './ai_application.mjs';
import { RouteApplication } from './ai_route_application.mjs';
import { importReleasedChat } from './chat_packages.mjs';

const { Response } = globalThis;
const released = await importReleasedChat();

const prompt = (text) => ({ id: text, role: 'user', parts: [{ type: 'text', text }] });
const callOf = (message) => message.parts.find(({ toolCallId }) => toolCallId);
const isAnswered = ({ messages }) => messages.at(-1).parts.at(-1).state === 'output-available';
const refusePosts = (status) => ({ method }) => (method === 'POST' ? new Response('Refused.', { status }) : undefined);

// Says "Fine.", and then fails if the prompt starts with "bad".
async function* answerOrFail({ messages }) {
  yield* [{ type: 'text-start', id: 'a' }, { type: 'text-delta', id: 'a', delta: 'Fine.' }, { type: 'text-end', id: 'a' }];
  if (messages.at(-1).parts[0].text.startsWith('bad')) yield { type: 'error', errorText: 'Rejected.' };
}

for (const version of Object.keys(PACKAGES)) {
  describe(`a page with ai ${version}`, { concurrency: 4 }, () => {
    test("Stop during a page's tool keeps every tab from continuing", async (t) => {
      const app = new RouteApplication(t, version);
      const pageTool = Promise.withResolvers();
      const tabs = [];
      for (const index of [0, 1]) {
        const onToolCall = ({ toolCall: { toolCallId } }) => pageTool.promise.then(() => { tabs[index].chat.addToolOutput({ toolCallId, output: 'Oslo' }); });
        tabs.push(...await app.openTabs(1, { sendAutomaticallyWhen: isAnswered, onToolCall, sync: { onPendingToolCall: onToolCall } }));
      }
      t.after(pageTool.resolve);
      tabs[0].chat.sendMessage({ text: 'locate me' });
      await soon(() => [app.conversation.stream, ...tabs.map(({ chat }) => lines(chat.messages)[1])], [null, DURING_TOOL[1], DURING_TOOL[1]]);
      await tabs[0].transport.stop('a chat');
      await show([tabs[0]], 'ready', ['locate me', 'Let me check. [output-error]']);
      pageTool.resolve();
      await soon(() => app.count('POST 409'), 1);
      await app.agree(tabs, ['locate me', 'Let me check. [output-error]']);
      assert.deepEqual([app.turns.length, tabs.flatMap(({ errors }) => errors)], [1, []]);
    });

    test('a continuation from another tab has the body of the answer, also in beforeTurn', async (t) => {
      const checked = [];
      const app = new RouteApplication(t, version, { beforeTurn: ({ body }) => { checked.push(body); } });
      const tabs = await app.openTabs(2);
      await tabs[0].chat.sendMessage({ text: 'locate me' }, { body: { model: 'large', effort: 1 } });
      await app.agree(tabs, ['locate me', DURING_TOOL[1]]);
      await tabs[1].chat.addToolOutput({ toolCallId: callOf(tabs[1].chat.lastMessage).toolCallId, output: 'Oslo' });
      await tabs[1].chat.sendMessage(undefined, { body: { effort: 2 } });
      await tabs[1].chat.sendMessage({ text: 'locate me' });
      const bodies = [{ model: 'large', effort: 1 }, { model: 'large', effort: 2 }, {}];
      assert.deepEqual([app.turns.map(({ body }) => body), checked], [bodies, bodies]);
    });

    test("a tab's default body changes only an answer that this tab has started", async (t) => {
      const app = new RouteApplication(t, version);
      const open = async (body) => (await app.openTabs(1, { createTransport: (client, options) => chatTransport(client, { ...options, body }) }))[0];
      let nonce = 0;
      const tabs = [await open(() => ({ model: 'large', effort: 1, nonce: ++nonce })), await open({ model: 'small', effort: 2, zone: 'CET' })];
      const shown = [];
      for (const { chat } of tabs) {
        await tabs[0].chat.sendMessage({ text: 'locate me' });
        await app.agree(tabs, [...shown, 'locate me', DURING_TOOL[1]]);
        await chat.addToolOutput({ toolCallId: callOf(chat.lastMessage).toolCallId, output: 'Oslo' });
        await chat.sendMessage(undefined, { body: { effort: 3 } });
        shown.push('locate me', ANSWERED[1]);
        await app.agree(tabs, shown);
      }
      assert.deepEqual([app.turns[1].body, app.turns[3].body], [{ model: 'large', effort: 3, nonce: 2 }, { model: 'large', effort: 3, nonce: 3, zone: 'CET' }]);
    });

    test('a page that opens after a turn has ended continues it with its own default body, until another tab has', async (t) => {
      const app = new RouteApplication(t, version);
      const open = async (body) => (await app.openTabs(1, { createTransport: (client, options) => chatTransport(client, { ...options, body }) }))[0];
      const closed = await open({ token: 'expired' });
      await closed.chat.sendMessage({ text: 'locate me' });
      closed.unsync();
      const [reloaded, idle] = [await open({ token: 'current' }), await open({ token: 'idle' })];
      await app.agree([reloaded, idle], ['locate me', DURING_TOOL[1]]);
      await reloaded.chat.addToolOutput({ toolCallId: callOf(reloaded.chat.lastMessage).toolCallId, output: 'Oslo' });
      await reloaded.chat.sendMessage();
      await app.agree([reloaded, idle], ['locate me', ANSWERED[1]]);
      await idle.chat.sendMessage();
      assert.deepEqual(app.turns.map(({ body }) => body.token), ['expired', 'current', 'current']);
    });

    test('after a reload, a chat is ready and has the error of its last turn, once, until another turn replaces it', async (t) => {
      const app = new RouteApplication(t, version, { run: answerOrFail });
      const [sender] = await app.openTabs(1);
      await sender.chat.sendMessage({ text: 'bad' });
      const [dismissing, waiting] = [await app.openTab(), await app.openTab()];
      await soon(() => [dismissing, waiting].map(({ chat }) => chat.error?.message), ['Rejected.', 'Rejected.']);
      await show([dismissing, waiting], 'ready', ['bad', 'Fine.']);
      dismissing.chat.clearError();
      await app.reloaded();
      assert.deepEqual([dismissing.chat.status, dismissing.chat.error], ['ready', undefined]);
      waiting.unsync();
      await sender.chat.sendMessage({ text: 'good' });
      waiting.sync();
      const tabs = [sender, dismissing, waiting];
      await app.agree(tabs, ['bad', 'Fine.', 'good', 'Fine.']);
      assert.deepEqual(tabs.map(({ errors, chat }) => [errors, chat.error]), tabs.map(() => [['Rejected.'], undefined]));
    });

    test('a chat that has never loaded has an error, until it has', async (t) => {
      const app = new RouteApplication(t, version);
      app.store.save(app.user, 'a chat', { messages: [prompt('hello')], stream: null }, null);
      app.intercept = () => (app.requests.length < 2 ? new Response('No database.', { status: 500 }) : undefined);
      const tab = await app.openTab();
      await show([tab], 'error', []);
      await app.agree([tab], ['hello']);
      assert.deepEqual(tab.errors, ['No database.']);
    });

    test('a page removes a failed turn in onError, but not one that it has not shown', async (t) => {
      const app = new RouteApplication(t, version, { run: answerOrFail });
      const [stale] = await app.openTabs(1);
      const [tab] = await app.openTabs(1, { onError: () => { tab.chat.messages = tab.chat.messages.slice(0, -2); } });
      await tab.chat.sendMessage({ text: 'good 1' });
      await app.agree([tab, stale], ['good 1', 'Fine.']);
      stale.unsync();
      await tab.chat.sendMessage({ text: 'bad 1' });
      await app.reloaded();
      await show([tab], 'error', ['good 1', 'Fine.']);
      await tab.chat.sendMessage({ text: 'bad 2' });
      stale.sync();
      await stale.chat.sendMessage({ text: 'good 2' });
      assert.deepEqual(lines(app.conversation.messages), ['good 1', 'Fine.', 'bad 2', 'Fine.', 'good 2', 'Fine.']);
    });

    test('a regeneration replaces the answer that the SDK has just stopped reading', async (t) => {
      const app = new RouteApplication(t, version);
      const tabs = await app.openTabs(2);
      tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await show(tabs, 'streaming', DURING_TOOL);
      await tabs[0].chat.stop();
      tabs[0].chat.regenerate();
      await soon(() => app.turns.map(({ signal }) => signal.aborted), [true, false]);
      app.tool.resolve('sunny');
      await app.agree(tabs, ANSWERED);
    });
  });
}

describe('a page', { concurrency: 4 }, () => {
  test("sends a prompt that has met another tab's turn with its next one", async (t) => {
    const app = new RouteApplication(t, 7);
    const [first, second] = await app.openTabs(2);
    second.unsync();
    first.chat.sendMessage({ text: 'weather Oslo' });
    await show([first], 'streaming', DURING_TOOL);
    second.sync();
    await second.chat.sendMessage({ text: 'IMPORTANT' });
    await show([second], 'error', ['weather Oslo', 'IMPORTANT']);
    app.tool.resolve('sunny');
    await show([second], 'error', [...ANSWERED, 'IMPORTANT']);
    assert.equal(second.chat.error.code, 'running');
    await second.chat.sendMessage({ text: 'weather Oslo' });
    await app.agree([first, second], [...ANSWERED, 'IMPORTANT', ...ANSWERED]);
  });

  for (const [status, kept] of [[429, ['first']], [503, ['first']], [400, []], [401, []], [403, []]]) {
    test(`${kept.length ? 'repeats' : 'does not repeat'} a prompt after the status ${status}`, async (t) => {
      const app = new RouteApplication(t, 7, { run: answerOrFail });
      const [tab] = await app.openTabs(1);
      app.intercept = refusePosts(status);
      await tab.chat.sendMessage({ text: 'first' });
      await show([tab], 'error', ['first']);
      app.intercept = () => {};
      await tab.chat.sendMessage({ text: 'second' });
      await app.agree([tab], [...kept, 'second', 'Fine.']);
    });
  }

  test('repeats a limited number of prompts', async (t) => {
    const app = new RouteApplication(t, 7, { run: answerOrFail });
    const [tab] = await app.openTabs(1);
    const texts = Array.from({ length: UNSENT_PROMPTS_MAX + 1 }, (unused, index) => String(index));
    app.intercept = refusePosts(503);
    for (const text of texts) await tab.chat.sendMessage({ text });
    app.intercept = () => {};
    await tab.chat.sendMessage({ text: 'last' });
    await app.agree([tab], [...texts.slice(2), 'last', 'Fine.']);
  });

  test("can type on after a tool's result that is too large", async (t) => {
    const app = new RouteApplication(t, 7, { maxBytes: 5000 });
    app.tool.resolve('sunny');
    const [tab] = await app.openTabs(1);
    await tab.chat.sendMessage({ text: 'locate me' });
    await tab.chat.addToolOutput({ toolCallId: callOf(tab.chat.lastMessage).toolCallId, output: 'x'.repeat(5000) });
    await tab.chat.sendMessage();
    assert.equal(tab.chat.error.code, 'too-large');
    await tab.chat.sendMessage({ text: 'weather Oslo' });
    await app.agree([tab], ['locate me', 'Let me check. [output-error]', ...ANSWERED]);
  });

  test('cannot add anything but valid new prompts before its last message', async (t) => {
    const app = new RouteApplication(t, 7, { run: answerOrFail });
    const post = async (earlier, wrs) => (await app.post(null, { messages: [...earlier, prompt('last')], wrs })).status;
    const unsentIds = ['a'];
    const statuses = [
      await post([{ ...prompt('a'), role: 'system' }], { unsentIds }), await post([{ ...prompt('a'), role: 'assistant' }], { unsentIds }),
      await post([{ ...prompt('a'), parts: [{}] }], { unsentIds }), await post([], { unsentIds: ['last'] }), await post([], { droppedIds: 'a' }), await post([], { defaultFields: 1 }),
      await post([prompt('a')], { unsentIds: Array(UNSENT_PROMPTS_MAX + 1).fill('a') }),
      await post([prompt('a'), prompt('b'), prompt('a')], { unsentIds: ['a', 'a'] }),
    ];
    await Promise.all(app.background);
    assert.deepEqual([statuses, lines(app.conversation.messages)], [[...Array(7).fill(400), 200], ['a', 'last', 'Fine.']]);
  });

  test('does not get a saved system message, and cannot remove it', async (t) => {
    const app = new RouteApplication(t, 6, { run: answerOrFail });
    app.store.save(app.user, 'a chat', { messages: [{ ...prompt('Be brief.'), role: 'system' }], stream: null }, null);
    const tab = await app.openTab({ messages: [prompt('old')] });
    await show([tab], 'ready', []);
    await tab.chat.sendMessage({ text: 'bad' });
    tab.chat.messages = [];
    await tab.chat.sendMessage({ text: 'good' });
    await app.reloaded();
    await show([tab], 'ready', ['good', 'Fine.']);
    assert.deepEqual(lines(app.turns[1].messages), ['Be brief.', 'good']);
  });

  /** Adds a message as the application would, without announcing it. */
  function append(app, role = 'assistant') {
    const { version, value } = app.store.load(app.user, 'a chat');
    app.store.save(app.user, 'a chat', { ...value, messages: [...value.messages, { ...prompt('Added.'), role }] }, version);
  }

  /** Returns a tab that has finished loading after a good and a failed turn. */
  async function openAfterFailure(app, options) {
    const [tab] = await app.openTabs(1, options);
    for (const text of ['good', 'bad']) await tab.chat.sendMessage({ text });
    await app.reloaded();
    return tab;
  }

  // The last element is what the row keeps between the first turn and the next prompt.
  const RECOVERIES = [
    ['keeps', {}, {}, 'assistant', false, ['bad', 'Fine.', 'Added.']],
    ['removes', {}, {}, 'assistant', true, ['Added.']],
    ['of the last release keeps', {}, { createTransport: released.chatTransport }, 'user', false, ['bad', 'Fine.', 'Added.']],
    ['of the last release removes', {}, { createTransport: released.chatTransport }, 'assistant', true, ['Added.']],
    ['with the route of the last release keeps', { server: released }, {}, 'assistant', false, ['bad', 'Fine.', 'Added.']],
    ['with the route of the last release removes', { server: released }, {}, 'assistant', true, ['Added.']],
  ];
  for (const [name, routeOptions, tabOptions, role, removes, kept] of RECOVERIES) {
    test(`${name} a failed turn, and does not lose a message that the application has added after it`, async (t) => {
      const app = new RouteApplication(t, 7, { ...routeOptions, run: answerOrFail });
      const tab = await openAfterFailure(app, tabOptions);
      if (removes) tab.chat.messages = tab.chat.messages.slice(0, 2);
      append(app, role);
      await app.reloaded();
      await show([tab], 'error', ['good', 'Fine.', ...kept]);
      await tab.chat.sendMessage({ text: 'next' });
      await app.agree([tab], ['good', 'Fine.', ...kept, 'next', 'Fine.']);
    });
  }

  test("is told that a late or a continued answer is the failed turn's own", () => {
    const answer = { ...prompt('answer'), role: 'assistant' };
    const rebuilt = saveRebuilt(toState({ messages: [prompt('bad')], stream: 'a' }), 'a', undefined, INTERRUPTED);
    const continued = endTurn(toState({ messages: [prompt('bad'), answer], stream: 'a' }), undefined, INTERRUPTED);
    assert.deepEqual([saveWritten(rebuilt, 'a', answer, INTERRUPTED), continued].map(failedIdsOf), [['bad', 'answer'], ['bad', 'answer']]);
  });

  test('cannot regenerate over an added message before it has shown that message', async (t) => {
    const app = new RouteApplication(t, 7, { run: answerOrFail });
    const [tab] = await app.openTabs(1);
    await tab.chat.sendMessage({ text: 'good' });
    app.intercept = ({ method }) => (method === 'GET' ? new Response('', { status: 503 }) : undefined);
    append(app);
    await tab.chat.regenerate();
    assert.equal(tab.chat.error.code, 'outdated');
    app.intercept = () => {};
    await show([tab], 'error', ['good', 'Fine.', 'Added.']);
    await tab.chat.regenerate({ messageId: tab.chat.messages[0].id });
    await app.agree([tab], ['good', 'Fine.']);
  });

  const PAIRS = {
    'of the last release works with the route': [{}, { createTransport: released.chatTransport }],
    'works with the route of the last release': [{ server: released }, {}],
  };
  for (const [name, [routeOptions, tabOptions]] of Object.entries(PAIRS)) {
    test(name, async (t) => {
      const run = (turn) => (lines(turn.messages).at(-1) === 'bad' ? answerOrFail(turn) : runAgent(7, turn, { toolResult: app.tool.promise }));
      const app = new RouteApplication(t, 7, { ...routeOptions, run });
      const tabs = await app.openTabs(1, tabOptions);
      const [{ chat, transport }] = tabs;
      await chat.sendMessage({ text: 'locate me' });
      await chat.addToolOutput({ toolCallId: callOf(chat.lastMessage).toolCallId, output: 'Oslo' });
      await chat.sendMessage({ text: 'bad' });
      chat.sendMessage({ text: 'weather Oslo' });
      await soon(() => lines(chat.messages).slice(-2), DURING_TOOL);
      await transport.stop('a chat');
      const before = ['locate me', 'Let me check. [output-available]', 'bad', 'Fine.'];
      await app.agree(tabs, [...before, 'weather Oslo', 'Let me check. [output-error]']);
      app.tool.resolve('sunny');
      await chat.regenerate();
      await app.agree(tabs, [...before, ...ANSWERED]);
    });
  }
});
