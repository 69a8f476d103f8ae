// What an existing application needs from `chatRoute` and the transport: its own ids, checks and requests, and loads that stay small.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { chatTransport } from '../../clients/js/ai/index.js';
import { PACKAGES, runAgent } from './agent.mjs';
import { ANSWERED, Application, DURING_TOOL, lines, relay, show, soon } from './ai_application.mjs';
import { importReleasedChat, importServer } from './chat_packages.mjs';
import { describeOnTransports } from './transports.mjs';

const { Request, Response } = globalThis;
const PHOTO_BYTES = 1_000_000;
const PHOTO = { type: 'file', mediaType: 'image/jpeg', url: `data:image/jpeg;base64,${'x'.repeat(PHOTO_BYTES)}` };

const servers = { 6: await importServer(6), 7: await importServer(7) };
const released = await importReleasedChat();

const prompt = (text) => ({ id: text, role: 'user', parts: [{ type: 'text', text }] });
const withOptions = (more) => ({ createTransport: (client, options) => chatTransport(client, { ...options, ...more }) });

class RecordingApplication extends Application {
  syncOptions = {};
  /** The argument of each call of `run`. */
  turns = [];
  /** The chat's id and the body of each response to a load. */
  loads = [];
  background = [];

  constructor(t, version, options = {}) {
    super(t, version);
    const store = this.store = servers[version].memoryStore();
    Object.defineProperty(this, 'conversation', { get: () => store.load(this.user, 'a chat')?.value ?? { messages: [], stream: null } });
    const run = (turn) => this.turns.push(turn) && runAgent(version, turn, { toolResult: this.tool.promise });
    const queue = options.retry ? `jobs:${this.user}` : undefined;
    this.options = { relay, store, queue, user: () => this.user, run, waitUntil: (work) => this.background.push(work), ...options };
    this.route = servers[version].chatRoute(this.options);
    t.after(() => Promise.all(this.background));
  }

  async handle(init, path) {
    const request = new Request(`http://localhost${path}`, init);
    const response = await this.route[path.startsWith('/stop') ? 'DELETE' : init.method](request);
    if (init.method === 'GET') this.loads.push({ id: new URL(request.url).searchParams.get('id'), body: await response.clone().text() });
    return response;
  }

  post(message, fields) {
    return this.handle({ method: 'POST', body: JSON.stringify({ id: 'a chat', messages: [message], trigger: 'submit-message', wrs: {}, ...fields }) }, '/');
  }

  /** Changes the row, as the application itself can. */
  setMessages(messages, id = 'a chat') {
    this.store.save(this.user, id, { messages, stream: null }, this.store.load(this.user, id)?.version ?? null);
  }

  announce() {
    return relay.publish(`conversations:${this.user}`, 'changed');
  }

  get loadedBytes() {
    return this.loads.reduce((sum, { body }) => sum + body.length, 0);
  }
}

function approve({ chat }) {
  const { approval } = chat.lastMessage.parts.find(({ toolCallId }) => toolCallId);
  return chat.addToolApprovalResponse({ id: approval.id, approved: true }).then(() => chat.sendMessage());
}

for (const version of Object.keys(PACKAGES)) {
  describe(`the options for an application with ai ${version}`, { concurrency: true }, () => {
    test("an answer has the application's id while it runs, after Stop, and when it is continued", async (t) => {
      let count = 0;
      const app = new RecordingApplication(t, version, { generateMessageId: () => `answer-${++count}` });
      const tabs = await app.openTabs(2);
      tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await show(tabs, 'streaming', DURING_TOOL);
      assert.deepEqual(tabs.map(({ chat }) => chat.lastMessage.id), ['answer-1', 'answer-1']);
      await tabs[1].transport.stop('a chat');
      const stopped = ['weather Oslo', 'Let me check. [output-error]'];
      await app.agree(tabs, stopped);
      await soon(() => app.turns[0].signal.aborted, true);
      app.tool.resolve('booked');
      await tabs[0].chat.sendMessage({ text: 'book Oslo' });
      await approve(tabs[0]);
      await app.agree(tabs, [...stopped, 'book Oslo', ANSWERED[1]]);
      assert.deepEqual(app.conversation.messages.filter(({ role }) => role === 'assistant').map(({ id }) => id), ['answer-1', 'answer-2']);
    });

    test('beforeTurn refuses a prompt or an approval, and its context reaches only run', async (t) => {
      const calls = [];
      let refusal = new Response('Over the quota.', { status: 429 });
      const app = new RecordingApplication(t, version, {
        async beforeTurn({ request, user, id, body, messages }) {
          calls.push([user, id, body, lines(messages)]);
          messages[0].parts[0].text = 'changed by the hook';
          return refusal ?? { plan: `${request.headers.get('x-plan')} secret`, since: new Date(0) };
        },
      });
      app.tool.resolve('booked');
      const [tab] = await app.openTabs(1);
      const options = { headers: { 'x-plan': 'pro' }, body: { context: { plan: 'forged' } } };
      await tab.chat.sendMessage({ text: 'book Oslo' }, options);
      assert.deepEqual([tab.chat.error.status, tab.errors, app.store.load(app.user, 'a chat')], [429, ['Over the quota.'], null]);
      assert.deepEqual(calls, [[app.user, 'a chat', options.body, ['book Oslo']]]);

      refusal = null;
      await tab.chat.regenerate(options);
      assert.deepEqual(app.turns.map(({ context }) => context), [{ plan: 'pro secret', since: '1970-01-01T00:00:00.000Z' }]);

      // The status of a lost race must not hide the application's refusal.
      refusal = new Response('Bookings are closed.', { status: 409 });
      await approve(tab);
      assert.deepEqual([tab.errors.at(-1), app.turns.length], ['Bookings are closed.', 1]);
      assert.deepEqual(lines(app.conversation.messages), ['book Oslo', 'Let me check. [approval-requested]']);
      assert.doesNotMatch(JSON.stringify([app.loads, app.conversation]), /secret/);
    });

    test("the transport's body is read for each request, and a call's body overrides it", async (t) => {
      const app = new RecordingApplication(t, version);
      app.tool.resolve('booked');
      let model = 'small';
      const [tab] = await app.openTabs(1, withOptions({ body: async () => ({ model, effort: 1, id: 'another chat' }) }));
      await tab.chat.sendMessage({ text: 'book Oslo' }, { body: { effort: 2 } });
      model = 'large';
      await approve(tab);
      const [other] = await app.openTabs(1, withOptions({ body: { model: 'fixed' } }));
      await other.chat.sendMessage({ text: 'weather Oslo' });
      assert.deepEqual(app.turns.map(({ id, body }) => [id, body.model]), [['a chat', 'small'], ['a chat', 'large'], ['a chat', 'fixed']]);
      assert.deepEqual([app.turns[0].body, app.turns[0].context], [{ model: 'small', effort: 2 }, {}]);
    });

    test('Stop uses the request that the page has chosen', async (t) => {
      const app = new RecordingApplication(t, version);
      const others = [];
      app.intercept = ({ method }, path) => { if (!/^(GET|POST) \/api\/chat/.test(`${method} ${path}`)) others.push(`${method} ${path}`); };
      const [tab] = await app.openTabs(1, withOptions({ stopRequest: { api: '/stop?v=1', method: 'POST' } }));
      tab.chat.sendMessage({ text: 'weather Oslo' });
      await show([tab], 'streaming', DURING_TOOL);
      await tab.transport.stop('a chat');
      await app.agree([tab], ['weather Oslo', 'Let me check. [output-error]']);
      assert.deepEqual(others, [`POST /stop?v=1&id=a%20chat&wrs-user=${app.user}&wrs-busy=1`]);
    });

    test('answers do not transfer an earlier photo again', async (t) => {
      const app = new RecordingApplication(t, version);
      app.tool.resolve('sunny');
      app.setMessages([{ ...prompt('look'), parts: [...prompt('look').parts, PHOTO] }]);
      const tabs = await app.openTabs(2);
      assert.ok(app.loadedBytes > 2 * PHOTO_BYTES);
      app.loads = [];
      await tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await app.agree(tabs, ['look', ...ANSWERED]);
      await tabs[1].chat.sendMessage({ text: 'book Oslo' });
      await approve(tabs[1]);
      await app.agree(tabs, ['look', ...ANSWERED, 'book Oslo', ANSWERED[1]]);
      t.diagnostic(`${app.loads.length} loads with ${app.loadedBytes} bytes`);
      assert.ok(app.loads.length > 0 && app.loadedBytes < PHOTO_BYTES / 10, `${app.loadedBytes} bytes`);
    });
  });
}

describe('the options for an application', { concurrency: true }, () => {
  test('a mistake in an option starts no turn', async (t) => {
    const post = async (options, error) => {
      const app = new RecordingApplication(t, 7, options);
      await assert.rejects(app.post(prompt('a')), error);
      assert.deepEqual([app.turns, app.conversation.messages], [[], []]);
    };
    for (const result of [false, null, 'no', new Error('no')]) await post({ beforeTurn: () => result }, /beforeTurn must return/);
    await post({ beforeTurn: () => Promise.reject(new Error('The database is down.')) }, /database is down/);
    for (const id of ['a', '', 1]) await post({ generateMessageId: () => id }, /generateMessageId must return/);
    for (const name of ['beforeTurn', 'generateMessageId']) assert.throws(() => new RecordingApplication(t, 7, { [name]: 'a' }), new RegExp(`needs ${name} to be`));
    for (const stopRequest of ['/stop', () => {}, { url: '/stop' }]) assert.throws(() => chatTransport({}, { stopRequest }), /stopRequest must be/);
  });

  test('beforeTurn does not see a request that the route refuses, and the context counts towards maxBytes', async (t) => {
    const seen = [];
    const beforeTurn = ({ messages, body }) => seen.push(messages.at(-1).id) && { padding: 'x'.repeat(body.padding ?? 0) };
    const app = new RecordingApplication(t, 7, { beforeTurn, maxBytes: 2000 });
    const requests = [[{ ...prompt('x'.repeat(2000)), id: 'long' }], [prompt('padded'), { padding: 2000 }], [prompt('weather Oslo')], [prompt('weather Oslo')], [prompt('early')]];
    const codes = [];
    for (const request of requests) codes.push((await (await app.post(...request)).json()).wrs.code);
    assert.deepEqual([codes, seen], [['too-large', 'too-large', undefined, 'superseded', 'running'], ['padded', 'weather Oslo']]);
  });

  test('beforeTurn is told every prompt that a request would save', async (t) => {
    const calls = [];
    const beforeTurn = ({ prompts }) => (calls.push(lines(prompts)) === 2 ? new Response('Later.', { status: 429 }) : undefined);
    const app = new RecordingApplication(t, 7, { beforeTurn });
    app.tool.resolve('done');
    const [tab] = await app.openTabs(1);
    for (const text of ['weather Oslo', 'weather Rome', 'book Oslo']) await tab.chat.sendMessage({ text });
    await approve(tab);
    await tab.chat.sendMessage({ text: 'weather Bern', messageId: tab.chat.messages[0].id });
    assert.deepEqual(calls, [['weather Oslo'], ['weather Rome'], ['weather Rome', 'book Oslo'], [], ['weather Bern']]);
  });

  for (const limit of ['timeLimit', 'stopTimeout']) {
    test(`a worker's ${limit} interrupts a turn that hangs`, async (t) => {
      const signals = [];
      const run = ({ signal }) => signals.push(signal) && Promise.withResolvers().promise;
      const app = new RecordingApplication(t, 7, { queue: `jobs:${limit}:${Date.now()}`, run });
      await app.post(prompt('hello'));
      const controller = new AbortController();
      const working = app.route.work({ [limit]: 3, stop: controller.signal });
      await soon(() => signals.length, 1);
      controller.abort();
      await working;
      assert.deepEqual([signals[0].aborted, app.conversation.stream], [true, null]);
      assert.equal((await (await app.handle({ method: 'GET' }, '/?id=a chat')).json()).wrs.error, 'The answer was interrupted.');
    });
  }

  test('a worker gets the context, also for a retry', async (t) => {
    let calls = 0;
    const contexts = [];
    const run = ({ context }) => contexts.push(context) && Promise.withResolvers().promise;
    const app = new RecordingApplication(t, 7, { retry: true, beforeTurn: () => ({ call: ++calls }), run });
    await app.post(prompt('hello'));
    const controller = new AbortController();
    const working = app.route.work({ stop: controller.signal });
    t.after(async () => {
      controller.abort();
      await Promise.all([app.handle({ method: 'DELETE' }, '/?id=a chat'), working]);
    });
    await soon(() => contexts.length, 1);
    await relay.publish(app.options.queue, { user: app.user, id: 'a chat', turn: app.conversation.turn.id });
    await soon(() => contexts, [{ call: 1 }, { call: 1 }]);
  });

  test('a tab follows a change at any depth of a long conversation, and loads at most twice that depth', async (t) => {
    const app = new RecordingApplication(t, 7);
    let messages = Array.from({ length: 100 }, (_, index) => prompt(`message ${index}`));
    app.setMessages(messages);
    const tabs = await app.openTabs(1);
    const change = async (next) => {
      app.loads = [];
      app.setMessages(messages = next);
      await app.announce();
      await app.agree(tabs, lines(messages));
      return Math.max(...app.loads.map(({ body }) => JSON.parse(body).messages.length));
    };
    for (const depth of [1, 2, 3, 4, 5, 33, 64, 100]) {
      // The page's own change to a message must not become a part of the saved conversation that it shows.
      tabs[0].chat.messages[0].parts[0].text = 'changed in place';
      const loaded = await change(messages.with(-depth, { ...messages.at(-depth), parts: prompt(`edited ${depth}`).parts }));
      assert.ok(loaded >= depth && loaded < 2 * depth, `${loaded} messages for a depth of ${depth}`);
    }
    assert.equal(await change(messages.slice(0, -1)), 0);
    assert.equal(await change([]), 0);
  });

  test('pages and routes of the last release work with the current ones', async (t) => {
    const app = new RecordingApplication(t, 7);
    const routes = [app.route, released.chatRoute(app.options)];
    app.tool.resolve('sunny');
    const tabs = [...await app.openTabs(1), ...await app.openTabs(1, { createTransport: released.chatTransport })];
    const wanted = [];
    for (const [route, tab] of [[0, 0], [1, 0], [0, 1], [1, 1], [0, 0]]) {
      app.route = routes[route];
      await tabs[tab].chat.sendMessage({ text: 'weather Oslo' });
      wanted.push(...ANSWERED);
      await app.agree(tabs, wanted);
    }
    assert.deepEqual(tabs.flatMap(({ errors }) => errors), []);
  });

  for (const [name, starter, worker] of [['current', servers[7], released], ['released', released, servers[7]]]) {
    test(`a turn that the ${name} route has saved runs in the other version's worker`, async (t) => {
      const app = new RecordingApplication(t, 7, { retry: true });
      app.route = starter.chatRoute(app.options);
      app.tool.resolve('sunny');
      await app.post(prompt('weather Oslo'));
      const controller = new AbortController();
      const working = worker.chatRoute(app.options).work({ stop: controller.signal });
      t.after(() => controller.abort() ?? working);
      await app.agree([], ANSWERED);
      assert.deepEqual(app.turns.map(({ context }) => context), [{}]);
    });
  }
});

describeOnTransports('notifications', {}, () => {
  test("an answer in one chat does not load the user's other chats", async (t) => {
    const app = new RecordingApplication(t, 7);
    app.tool.resolve('sunny');
    const idle = await app.openTab({ id: 'idle' });
    const importIntoIdle = async (text) => {
      app.setMessages([prompt(text)], 'idle');
      await app.announce();
      await show([idle], 'ready', [text]);
    };
    const [tab] = await app.openTabs(1);
    await importIntoIdle('before');
    app.loads = [];
    for (let answers = 0; answers < 5; answers++) await tab.chat.sendMessage({ text: 'weather Oslo' });
    await Promise.all(app.background);
    await importIntoIdle('after');
    // The subscription's start and each import can cause a load. The answers have caused ten notifications.
    const idleLoads = app.loads.filter(({ id }) => id === 'idle').length;
    assert.ok(idleLoads <= 4, `${idleLoads} loads`);
  });
});
