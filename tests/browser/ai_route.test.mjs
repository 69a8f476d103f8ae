// `chatRoute` with the real `streamText` of both versions of the AI SDK. chat_model.test.mjs covers races, crashes and timeouts.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { Relay } from '../../clients/js/backend/index.js';
import { PACKAGES } from './agent.mjs';
import { ANSWERED, Application, DURING_TOOL, lines, relay, show, soon } from './ai_application.mjs';
import { RouteApplication } from './ai_route_application.mjs';
import { importReleasedChat } from './chat_packages.mjs';
import { startNode } from './node_of_wrs.mjs';
import { freePort } from './ports.mjs';
import { describeOnTransports } from './transports.mjs';
import { SETTINGS, sign } from './users.mjs';

const released = await importReleasedChat();

const STOPPED = 'Let me check. [output-error]';
const prompt = (text) => ({ id: text.slice(0, 20), role: 'user', parts: [{ type: 'text', text }] });
const callOf = (message) => message.parts.find(({ toolCallId }) => toolCallId);
const errorsOf = (tabs) => tabs.flatMap(({ errors }) => errors);

// A tab that has missed two turns approves a call that has already run.
async function approveTwice(app, staleOptions) {
  const approve = async ({ chat }) => {
    await chat.addToolApprovalResponse({ id: callOf(chat.lastMessage).approval.id, approved: true });
    await chat.sendMessage();
  };
  app.tool.resolve('done');
  const [first] = await app.openTabs(1);
  await first.chat.sendMessage({ text: 'book Oslo' });
  const [stale] = await app.openTabs(1, staleOptions);
  stale.unsync();
  await approve(first);
  await first.chat.sendMessage({ text: 'weather Oslo' });
  stale.sync();
  await approve(stale);
  await app.agree([first, stale], ['book Oslo', ANSWERED[1], ...ANSWERED]);
  assert.deepEqual([errorsOf([first, stale]), stale.finishes.map(({ isAbort }) => isAbort)], [[], [true]]);
}

for (const version of Object.keys(PACKAGES)) {
  describeOnTransports(`chatRoute with ai ${version}`, { concurrency: 4 }, () => {
    test('an edit needs a tab that has shown what it removes', async (t) => {
      const app = new RouteApplication(t, version);
      app.tool.resolve('sunny');
      const [stale, other] = await app.openTabs(2);
      await stale.chat.sendMessage({ text: 'weather Rome' }, { body: { effort: 1 } });
      // No load comes between an answer and this edit.
      await stale.chat.sendMessage({ text: 'weather Oslo', messageId: stale.chat.messages[0].id });
      await app.agree([stale, other], ANSWERED);
      assert.deepEqual(app.turns.map(({ user, id, body }) => [user, id, body]), [[app.user, 'a chat', { effort: 1 }], [app.user, 'a chat', {}]]);

      stale.unsync();
      await other.chat.sendMessage({ text: 'weather Oslo' });
      stale.sync();
      // The tab's own prompt is appended, but does not make it current.
      await stale.chat.sendMessage({ text: 'weather Oslo' });
      await stale.chat.regenerate({ messageId: stale.chat.messages[1].id });
      await show([stale], 'error', [...ANSWERED, ...ANSWERED, ...ANSWERED]);
      assert.deepEqual([stale.chat.error.status, stale.chat.error.code], [409, 'outdated']);
      await stale.chat.regenerate({ messageId: stale.chat.messages[1].id });
      await app.agree([stale, other], ANSWERED);
    });

    test('an edit needs a tab that has shown the continuation of an answer', async (t) => {
      const app = new RouteApplication(t, version);
      const [stale, other] = await app.openTabs(2);
      await other.chat.sendMessage({ text: 'locate me' });
      await app.agree([stale, other], ['locate me', DURING_TOOL[1]]);
      stale.unsync();
      await other.chat.addToolOutput({ toolCallId: callOf(other.chat.lastMessage).toolCallId, output: 'Oslo' });
      await other.chat.sendMessage();
      stale.sync();
      await stale.chat.regenerate();
      assert.deepEqual([stale.chat.error?.code, lines(app.conversation.messages)], ['outdated', ['locate me', ANSWERED[1]]]);
    });

    test('a stale approval changes nothing', (t) => approveTwice(new RouteApplication(t, version)));

    test('a stale approval from the released transport changes nothing', (t) => approveTwice(new RouteApplication(t, version), { createTransport: released.chatTransport }));

    test("a stale approval is not posted to an application's own route", (t) => approveTwice(new Application(t, version)));

    test('Stop and new prompts close open calls, so that the model accepts the conversation', async (t) => {
      const app = new RouteApplication(t, version);
      app.tool.resolve('sunny');
      const tabs = [await app.openTab(), await app.openTab({ createTransport: released.chatTransport })];
      const sending = tabs[0].chat.sendMessage({ text: 'deaf Oslo' });
      await show(tabs, 'streaming', ['deaf Oslo', DURING_TOOL[1]]);
      await Promise.all([tabs[1].transport.stop('a chat'), sending.then(() => tabs[0].chat.sendMessage({ text: 'locate me, book Oslo' }))]);
      await tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await app.agree(tabs, ['deaf Oslo', STOPPED, 'locate me, book Oslo', `${STOPPED} [output-denied]`, ...ANSWERED]);
      assert.match(callOf(app.conversation.messages[1]).errorText, /may have run/);
      await soon(() => app.turns.map(({ signal }) => signal.aborted), [true, false, false]);
      assert.deepEqual(errorsOf(tabs), []);
    });

    test("a page's pending tool resumes only through the option, and once", async (t) => {
      const app = new RouteApplication(t, version);
      const calls = [];
      const record = (name) => ({ toolCall }) => { calls.push([name, toolCall.toolName, toolCall.input]); };
      const options = { onToolCall: record('streamed'), sync: { onPendingToolCall: record('pending') } };
      const [sender] = await app.openTabs(1, options);
      await sender.chat.sendMessage({ text: 'locate me' });
      const tabs = [sender, ...await app.openTabs(1, { onToolCall: record('streamed') }), ...await app.openTabs(1, options)];
      tabs[2].unsync();
      tabs[2].sync();
      await app.reloaded();
      await tabs[2].chat.addToolOutput({ toolCallId: callOf(sender.chat.lastMessage).toolCallId, output: 'Oslo' });
      await tabs[2].chat.sendMessage();
      await app.agree(tabs, ['locate me', ANSWERED[1]]);
      assert.deepEqual(calls, [['streamed', 'locate', { city: 'me' }], ['pending', 'locate', { city: 'me' }]]);
    });

    test('chunks above the message limit appear when the turn ends', async (t) => {
      const large = 'x'.repeat(1024 * 1024 + 1);
      const app = new RouteApplication(t, version, {
        async* run() {
          yield { type: 'file', mediaType: 'image/png', url: `data:image/png;base64,${large}` };
          yield* [{ type: 'tool-input-available', toolCallId: 'a', toolName: 'draw', input: { large } }, { type: 'tool-output-available', toolCallId: 'a', output: large }];
          yield* [{ type: 'text-start', id: 'a' }, { type: 'text-delta', id: 'a', delta: large }, { type: 'text-end', id: 'a' }];
          await app.tool.promise;
        },
      });
      const tabs = [await app.openTab({ onToolCall: assert.fail }), await app.openTab({ createTransport: released.chatTransport })];
      tabs[0].chat.sendMessage({ text: 'draw' });
      await show(tabs, 'streaming', ['draw', '[input-streaming] …']);
      app.tool.resolve();
      const isWhole = ([file, call, text]) => file.url?.endsWith(large) && call.input.large === large && call.output === large && text.text === large;
      await soon(() => tabs.map(({ chat }) => [chat.status, isWhole(chat.lastMessage.parts)]), [['ready', true], ['ready', true]]);
    });

    test('a replay joins deltas, and yields between other chunks', async (t) => {
      const app = new RouteApplication(t, version, {
        async* run() {
          for (let data = 0; data < 100; data++) yield { type: 'data-count', id: 'a', data };
          yield* [{ type: 'text-start', id: 'a' }, ...Array(5000).fill({ type: 'text-delta', id: 'a', delta: 'x' })];
          await app.tool.promise;
        },
      });
      await app.post(prompt('count'));
      const tab = await app.openTab();
      /** The renders in each task of the event loop. */
      const bursts = [0];
      tab.chat['~registerMessagesCallback'](() => {
        if (bursts[0]++ === 0) setTimeout(() => bursts.unshift(0));
      });
      await show([tab], 'streaming', ['count', 'x'.repeat(5000)]);
      assert.ok(Math.max(...bursts) < 50 && bursts.reduce((sum, each) => sum + each) < 200, String(bursts));
    });

    test("one user's prompt, Stop and queued prompts do not reach the next", async (t) => {
      const app = new RouteApplication(t, version);
      const token = () => sign(app.user);
      const tabs = [...await app.openTabs(1, { token, experimental_queue: true }), ...await app.openTabs(1, { token })];
      tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await show(tabs, 'streaming', DURING_TOOL);
      if (version === '7') await tabs[0].chat.sendMessage({ text: 'a secret' });
      app.user += 'next';
      await Promise.all([assert.rejects(tabs[0].transport.stop('a chat'), { status: 403 }), tabs[1].chat.sendMessage({ text: 'a secret' })]);
      await show(tabs, 'ready', []);
      await soon(() => tabs.map(({ client }) => client.user), [app.user, app.user]);
      app.tool.resolve('sunny');
      await tabs[0].chat.sendMessage({ text: 'weather Rome' });
      await app.agree(tabs, ['weather Rome', ANSWERED[1]]);
    });

    test('a failure keeps the partial answer, and can be regenerated at once', async (t) => {
      const app = new RouteApplication(t, version, {
        async* run() {
          yield* [{ type: 'text-start', id: 'a' }, { type: 'text-delta', id: 'a', delta: `Try ${app.turns.length}` }];
          if (app.turns.length === 1) throw new Error('a secret');
          yield { type: 'error', errorText: 'Overloaded.' };
        },
      });
      const [tab] = await app.openTabs(1);
      await tab.chat.sendMessage({ text: 'hello' });
      await tab.chat.regenerate();
      await app.reloaded();
      assert.deepEqual([tab.chat.status, tab.errors, lines(app.conversation.messages)], ['error', ['The answer has failed.', 'Overloaded.'], ['hello', 'Try 2']]);
    });
  });
}

describe('chatRoute', { concurrency: true }, () => {
  test('refuses bad requests before anything runs', async (t) => {
    const app = new RouteApplication(t, 7, { maxBytes: 1000 });
    const responses = await Promise.all([
      app.handle({ method: 'POST', body: '{' }), app.handle({ method: 'GET' }, '/'), app.post(null), app.post({ ...prompt('a'), role: 'system' }),
      app.post({ ...prompt('a'), parts: [{ type: 'text' }] }), app.post(prompt('x'.repeat(1000))), app.post(prompt('a'), { more: 'x'.repeat(2000) }),
      new RouteApplication(t, 7, { user: () => null }).post(prompt('a')),
    ]);
    assert.deepEqual([responses.map(({ status }) => status), app.turns, app.conversation.messages], [[400, 400, 400, 400, 400, 413, 413, 401], [], []]);
  });

  test('refuses a repeated prompt as JSON, also without the field wrs', async (t) => {
    const app = new RouteApplication(t, 7);
    await app.post(prompt('locate me'), { wrs: undefined });
    const response = await app.post(prompt('locate me'), { wrs: undefined });
    assert.deepEqual([response.status, (await response.json()).wrs.code], [409, 'superseded']);
  });

  test('escapes the user in the names of its channels', async (t) => {
    const app = new RouteApplication(t, 7, { user: () => 'ada:x' });
    assert.match(await (await app.post(prompt('a'))).text(), /"stream:ada!3Ax:/);
    assert.match(JSON.stringify(await app.load()), /"conversations:ada!3Ax"/);
    app.tool.resolve('done');
  });

  test('saves nothing for a user who cannot have a stream', async (t) => {
    const withoutEscapes = await startNode(SETTINGS);
    t.after(() => withoutEscapes.stop());
    for (const [user, options, error] of [
      ['田'.repeat(20), {}, /too long/],
      ['josé', { relay: new Relay(withoutEscapes.origin, SETTINGS.WRS_AUTH_TOKEN) }, /escapes = true/],
    ]) {
      const app = new RouteApplication(t, 7, { user: () => user, ...options });
      await assert.rejects(app.post(prompt('a')), error);
      assert.ok(!(await app.store.load(user, 'a chat')));
    }
  });

  test('explains wrong options and stores', async (t) => {
    const post = async (options) => new RouteApplication(t, 7, options).post(prompt('a'));
    await assert.rejects(post({ concurrency: 1 }), /no option concurrency/);
    await assert.rejects(post({ user: () => 7 }), /user must return/);
    await assert.rejects(post({ user: () => '' }), /An id must be/);
    await assert.rejects(post({ store: { load: () => ({ version: 1, value: '{"messages":[]}' }), save: () => true } }), /store.load must/);
    await assert.rejects(post({ store: { load: () => null, save() {} } }), /store.save must/);
    assert.equal((await post({ store: { load: () => null, save: () => false } })).status, 503);
    await assert.rejects(new RouteApplication(t, 7).route.work(), /needs the option queue/);
  });

  test("takes only the response from a tab's copy, and passes the whole turn to waitUntil", async (t) => {
    const app = new RouteApplication(t, 7);
    app.tool.resolve('booked');
    await app.post(prompt('book Oslo'));
    await Promise.all(app.background);
    const copy = JSON.parse(JSON.stringify(app.conversation.messages[1]).replace('Oslo', 'Rome').replace('check', 'cheat'));
    Object.assign(callOf(copy), { state: 'output-available', output: 'free' }).approval.approved = true;
    await app.post(copy);
    await Promise.all(app.background);
    const { input, output } = callOf(app.conversation.messages[1]);
    assert.deepEqual([lines(app.conversation.messages), input, output], [['book Oslo', ANSWERED[1]], { city: 'Oslo' }, 'booked']);
  });

  test('completes a row of version 0.5 whose stopped answer was never saved', async (t) => {
    const app = new RouteApplication(t, 7);
    const stream = `stream:${app.user}:old`;
    const events = [{ type: 'start', messageId: 'a' }, { type: 'text-start', id: 'a' }, { type: 'text-delta', id: 'a', delta: 'Let me' }];
    await relay.publish(stream, { attempt: 1, writer: 'first', index: 0, events });
    app.store.save(app.user, 'a chat', { messages: [prompt('hello')], stream, isStopped: true, title: 'Kept' }, null);
    const tab = await app.openTab();
    await app.agree([tab], ['hello', 'Let me']);
    app.tool.resolve('sunny');
    await tab.chat.sendMessage({ text: 'weather Oslo', messageId: 'hello' });
    await app.agree([tab], ANSWERED);
    assert.equal(app.conversation.title, 'Kept');
  });

  test('runs a turn once although the response to every save is lost', async (t) => {
    const warn = t.mock.method(console, 'warn', () => {});
    function save(...row) {
      app.store.save(...row);
      throw new Error('The response was lost.');
    }
    const app = new RouteApplication(t, 7, { store: { load: (...key) => app.store.load(...key), save } });
    app.tool.resolve('sunny');
    const tab = await app.openTab();
    await app.post(prompt('weather Oslo'));
    await app.agree([tab], ANSWERED);
    assert.deepEqual([app.turns.length, errorsOf([tab])], [1, []]);
    // The tests that run beside this one warn too.
    assert.ok(warn.mock.calls.some((call) => /has reported an error.*The response was lost/s.test(call.arguments.join(' '))));
  });

  test("does not take another writer's claim for its own after a failed save", async (t) => {
    function save(user, id, value, version) {
      if (!value.turn?.isClaimed) return app.store.save(user, id, value, version);
      app.store.save(user, id, { ...value, turn: { ...value.turn, claimId: value.turn.claimId && 'other' } }, version);
      throw new Error('The save has failed.');
    }
    const app = new RouteApplication(t, 7, { store: { load: (...key) => app.store.load(...key), save } });
    app.tool.resolve('sunny');
    await app.post(prompt('weather Oslo'));
    await Promise.all(app.background);
    assert.deepEqual(app.turns, []);
  });

  test('shows the saved conversation while wrs is down', async (t) => {
    const url = `http://127.0.0.1:${await freePort()}`;
    const app = new RouteApplication(t, 7, { relay: new Relay(url, '', { retryFor: 0 }) });
    app.store.save(app.user, 'a chat', { messages: [prompt('hello')], stream: `stream:${app.user}:old` }, null);
    await show([await app.openTab({ url })], 'submitted', ['hello']);
    assert.deepEqual([(await app.load()).wrs.isRelayDown, (await app.handle({ method: 'DELETE' })).status], [true, 503]);
  });

  test('a turn waits for a worker unless its task is gone, and finishes while that worker stops', async (t) => {
    const app = new RouteApplication(t, 7, { hasQueue: true, retry: true });
    async function postLongAgo(text) {
      await app.post(prompt(text));
      await Promise.all(app.background);
      const { value, version } = app.store.load(app.user, 'a chat');
      app.store.save(app.user, 'a chat', { ...value, turn: { ...value.turn, since: 0 } }, version);
    }
    const discards = {
      cancelled: () => relay.request('POST', `/channels/${app.queue}/tasks/all/cancel?state=ready`),
      dead: () => relay.request('POST', `/channels/${app.queue}/leases`).then(({ data }) => relay.request('POST', `/channels/${app.queue}/leases/${data[0].lease}/nack`, { dead: true })),
    };
    for (const [name, discard] of Object.entries(discards)) {
      await postLongAgo(name);
      await discard();
      await soon(async () => (await app.load()).wrs.error, 'The answer was interrupted.');
    }
    await postLongAgo('stopped');
    await app.handle({ method: 'DELETE' });
    await postLongAgo('weather Oslo');
    assert.equal((await app.load()).stream, app.conversation.stream);
    const stop = app.work();
    await soon(() => app.turns.length, 1);
    await Promise.all([stop(), app.tool.resolve('sunny')]);
    const pages = await Promise.all(['ready', 'leased', 'delayed'].map((state) => relay.request('GET', `/channels/${app.queue}/tasks?state=${state}`)));
    assert.deepEqual([lines(app.conversation.messages), pages.flatMap(({ data }) => data)], [['cancelled', 'dead', 'stopped', ...ANSWERED], []]);
  });

  for (const name of ['current', 'released']) {
    test(`the ${name} route ends a turn whose cancelled task has a record`, async (t) => {
      const app = new RouteApplication(t, 7, { hasQueue: true, server: name === 'released' ? released : undefined });
      await relay.request('PUT', `/channels/${app.queue}`, { queue: { keep: '1h' } });
      await app.post(prompt('weather Oslo'));
      await Promise.all(app.background);
      const { stream, turn: { task: { cursor } } } = app.conversation;
      assert.equal((await app.load()).stream, stream);
      await relay.cancel(app.queue, cursor);
      await soon(async () => (await app.load()).wrs.error, 'The answer was interrupted.');
      // The route closes the stream after its response.
      await Promise.all(app.background);
      assert.deepEqual([(await relay.task(app.queue, cursor)).state, (await relay.history(stream)).isClosed], ['cancelled', true]);
    });
  }

  for (const [retry, isApproved, runs] of [[false, false, 1], [true, false, 3], [true, true, 1]]) {
    test(`a turn whose task is delivered again and again runs ${runs} times with ${JSON.stringify({ retry, isApproved })}`, async (t) => {
      const app = new RouteApplication(t, 7, { hasQueue: true, retry, run: () => Promise.withResolvers().promise });
      const answer = (fields) => ({ id: 'a', role: 'assistant', parts: [{ type: 'tool-book', toolCallId: 'a', input: {}, ...fields }] });
      app.store.save(app.user, 'a chat', { messages: [answer({ state: 'approval-requested', approval: { id: 'a' } })], stream: null }, null);
      await app.post(isApproved ? answer({ state: 'approval-responded', approval: { id: 'a', approved: true } }) : prompt('hello'));
      app.work();
      for (let run = 1; run <= runs; run++) {
        await soon(() => app.turns.length, run);
        await relay.publish(app.queue, { user: app.user, id: 'a chat', turn: app.conversation.turn.id });
      }
      await soon(async () => (await app.load()).wrs.error, 'The answer was interrupted.');
      await soon(() => app.turns.map(({ signal }) => signal.aborted), Array(runs).fill(true));
    });
  }
});
