// `wrs-client/ai` against an application's own route, with both major versions of the AI SDK and its mock model.
// ai_route.test.mjs covers `chatRoute`, and guide_agent.test.mjs runs `useChat` in a browser.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import { promisify } from 'node:util';
import { PACKAGES, writeAnswer } from './agent.mjs';
import { ANSWERED, Application, DURING_TOOL, asJson, lines, node, relay, show, soon } from './ai_application.mjs';
import { ROOT } from './installed.mjs';
import { describeOnTransports } from './transports.mjs';
import { SETTINGS, sign } from './users.mjs';

const { Response } = globalThis;

for (const version of Object.keys(PACKAGES)) {
  describeOnTransports(`ai ${version}`, { concurrency: 4 }, () => {
    test('three tabs agree after a late join and a reload', async (t) => {
      const app = new Application(t, version);
      const [sender, watcher] = await app.openTabs(2);
      sender.chat.sendMessage({ text: 'weather Oslo' });
      await show([sender, watcher], 'streaming', DURING_TOOL);
      const late = await app.openTab();
      await sender.close();
      const tabs = [await app.openTab(), watcher, late];
      await show(tabs, 'streaming', DURING_TOOL);
      app.tool.resolve('sunny');
      await app.agree(tabs, ANSWERED);

      await late.chat.sendMessage({ text: 'weather Rome' });
      await app.agree(tabs, [...ANSWERED, 'weather Rome', ANSWERED[1]]);
      await watcher.chat.regenerate({ messageId: watcher.chat.messages[1].id });
      await app.agree(tabs, ANSWERED);
      assert.deepEqual([app.count('POST 200'), app.count('DELETE 200'), tabs.flatMap(({ errors }) => errors)], [3, 0, []]);
    });

    test('three tabs agree after a killed worker', async (t) => {
      const app = new Application(t, version);
      const queue = `jobs:${app.user}`;
      app.startAnswer = (job) => relay.publish(queue, job);
      const worker = spawn(process.execPath, [join(ROOT, 'tests/browser/agent.mjs'), version, node.origin, SETTINGS.WRS_AUTH_TOKEN, queue], { stdio: 'inherit' });
      t.after(() => worker.kill('SIGKILL'));
      const tabs = await app.openTabs(2);
      tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await show(tabs, 'streaming', ['weather Oslo', 'First try. [input-available]']);
      worker.kill('SIGKILL');
      await once(worker, 'exit');

      const stop = new AbortController();
      const working = relay.work(queue, (task) => app.answer(task.json(), { task }), { stop: stop.signal });
      t.after(() => {
        stop.abort();
        return working;
      });
      await show(tabs, 'streaming', DURING_TOOL);
      // This tab finds both attempts in the stream.
      tabs.push(await app.openTab());
      await show(tabs, 'streaming', DURING_TOOL);
      app.tool.resolve('sunny');
      await app.agree(tabs, ANSWERED);
      assert.deepEqual(tabs.flatMap(({ errors }) => errors), []);
    });

    test('three tabs agree after Stop during a tool call', async (t) => {
      const app = new Application(t, version);
      // Stop must not count as the end of a step, after which an agent continues by itself.
      let maySend = true;
      const tabs = await app.openTabs(3, { sendAutomaticallyWhen: () => maySend });
      tabs[0].chat.sendMessage({ text: 'weather Oslo' });
      await show(tabs, 'streaming', DURING_TOOL);
      await tabs[1].transport.stop('a chat');
      await app.agree(tabs, DURING_TOOL);
      assert.deepEqual(tabs.map(({ finishes }) => finishes.map(({ isAbort }) => isAbort)), [[true], [true], [true]]);

      maySend = false;
      app.tool.resolve('sunny');
      await tabs[2].chat.sendMessage({ text: 'weather Oslo' });
      await app.agree(tabs, [...DURING_TOOL, ...ANSWERED]);
      assert.deepEqual([app.requests.filter((request) => request.startsWith('POST')).length, tabs.flatMap(({ errors }) => errors)], [2, []]);
    });

    test('a stopped answer that is never saved stays, and is read once', async (t) => {
      const app = new Application(t, version);
      app.startAnswer = ({ stream, messages }) => {
        relay.stream(stream, (out) => writeAnswer(version, out, messages, { toolResult: app.tool.promise }));
      };
      const [sender] = await app.openTabs(1);
      sender.chat.sendMessage({ text: 'weather Oslo' });
      await show([sender], 'streaming', DURING_TOOL);
      await sender.transport.stop('a chat');
      await show([sender], 'ready', DURING_TOOL);
      await app.reloaded();
      assert.equal(sender.finishes.length, 1);
      await show([sender, await app.openTab()], 'ready', DURING_TOOL);
    });

    test('Stop waits for the request of its prompt', async (t) => {
      const app = new Application(t, version);
      const [tab] = await app.openTabs(1);
      const network = Promise.withResolvers();
      app.intercept = ({ method }) => (method === 'POST' ? network.promise : undefined);
      const sending = tab.chat.sendMessage({ text: 'weather Oslo' });
      await show([tab], 'submitted', ['weather Oslo']);
      const stopping = tab.transport.stop('a chat');
      network.resolve();
      await stopping;
      assert.deepEqual(app.requests.filter((request) => !request.startsWith('GET')), ['POST 200', 'DELETE 200']);
      await sending;
    });

    test("the SDK's stop ends only the reading", async (t) => {
      const app = new Application(t, version);
      const tab = await app.openTab({ isSynced: false });
      await tab.chat.resumeStream();
      assert.deepEqual([tab.chat.status, tab.finishes], ['ready', []]);
      tab.chat.sendMessage({ text: 'weather Oslo' });
      await show([tab], 'streaming', DURING_TOOL);
      await tab.chat.stop();
      await show([tab], 'ready', DURING_TOOL);
      tab.chat.resumeStream();
      await show([tab], 'streaming', DURING_TOOL);

      // React's strict mode, and a component that mounts again.
      tab.sync();
      tab.unsync();
      tab.sync();
      await tab.chat.stop();
      await show([tab], 'streaming', DURING_TOOL);
      app.tool.resolve('sunny');
      await app.agree([tab], ANSWERED);
    });

    test("useChat's resume option does not hide the saved messages", async (t) => {
      const app = new Application(t, version);
      const [sender] = await app.openTabs(1);
      sender.chat.sendMessage({ text: 'weather Oslo' });
      await show([sender], 'streaming', DURING_TOOL);
      const tab = await app.openTab();
      tab.chat.resumeStream();
      await show([tab], 'streaming', DURING_TOOL);
    });

    test('every tab continues a message after an approval and a tool in the page', async (t) => {
      const app = new Application(t, version);
      const [sender, watcher] = await app.openTabs(2);
      const prompt = 'locate me, book Oslo';
      await sender.chat.sendMessage({ text: prompt });
      await app.agree([sender, watcher], [prompt, 'Let me check. [input-available] [approval-requested]']);
      const [locate, book] = sender.chat.lastMessage.parts.filter(({ toolCallId }) => toolCallId);
      await sender.chat.addToolOutput({ tool: 'locate', toolCallId: locate.toolCallId, output: 'Bergen' });
      await sender.chat.addToolApprovalResponse({ id: book.approval.id, approved: true });

      // A load keeps what the page has not sent yet.
      const { messages } = app.conversation;
      await app.save({ messages: [{ id: 'note', role: 'user', parts: [{ type: 'text', text: 'Note' }] }, ...messages], stream: null });
      const responded = ['Note', prompt, 'Let me check. [output-available] [approval-responded]'];
      await show([sender], 'ready', responded);

      sender.chat.sendMessage();
      const tabs = [sender, watcher, await app.openTab()];
      await soon(() => tabs.map(({ chat }) => [chat.status === 'ready', lines(chat.messages)]), tabs.map(() => [false, responded]));
      app.tool.resolve('booked');
      await app.agree(tabs, ['Note', prompt, 'Let me check. [output-available] [output-available] That is all.']);
      assert.deepEqual([app.count('POST 200'), app.count('POST 409'), tabs.flatMap(({ errors }) => errors)], [2, 0, []]);
    });

    test('a prompt during an answer is refused, and stays with its error until it is sent again', async (t) => {
      const app = new Application(t, version);
      const tabs = await app.openTabs(2);
      const [first, second] = tabs;
      first.chat.sendMessage({ text: 'weather Oslo' });
      await second.chat.sendMessage({ text: 'weather Rome' });
      await show([first], 'streaming', DURING_TOOL);
      await show([second], 'error', ['weather Oslo', 'weather Rome']);
      await first.chat.sendMessage({ text: 'weather Bern' });
      await app.reloaded();
      assert.deepEqual(lines(first.chat.messages), [...DURING_TOOL, 'weather Bern']);
      first.chat.messages = first.chat.messages.slice(0, -1);
      app.tool.resolve('sunny');
      await show([second], 'error', [...ANSWERED, 'weather Rome']);
      await second.chat.regenerate();
      await app.agree(tabs, [...ANSWERED, 'weather Rome', ANSWERED[1]]);
      assert.deepEqual(tabs.map(({ errors }) => errors), [['An answer is running.'], ['An answer is running.']]);
    });

    test('a prompt that could not be sent stays for a retry', async (t) => {
      const app = new Application(t, version);
      const [tab] = await app.openTabs(1);
      // This route names no user, and the client reports its own only with the next frame.
      await soon(() => tab.client.user, app.user);
      app.intercept = ({ method }) => (method === 'POST' ? new Response('', { status: 503 }) : undefined);
      await tab.chat.sendMessage({ text: 'weather Oslo' });
      await app.reloaded();
      await show([tab], 'error', ['weather Oslo']);
      assert.deepEqual([tab.chat.error.message, tab.chat.error.status], ['POST /api/chat responded with 503.', 503]);

      let request;
      app.intercept = (init, url) => { request ??= { url, headers: init.headers, body: JSON.parse(init.body) }; };
      app.tool.resolve('sunny');
      const messages = asJson(tab.chat.messages);
      await tab.chat.regenerate({ headers: { 'X-Model': 'small' }, body: { effort: 1 } });
      await app.agree([tab], ANSWERED);
      const headers = { 'content-type': 'application/json', 'x-model': 'small' };
      assert.deepEqual(request, { url: '/api/chat', headers, body: { id: 'a chat', messages, trigger: 'regenerate-message', effort: 1, wrs: { user: app.user, seen: '' } } });
    });

    test('a load that is older than the answer is ignored', async (t) => {
      const app = new Application(t, version);
      const [tab] = await app.openTabs(1);
      const network = Promise.withResolvers();
      app.intercept = ({ method }) => {
        if (method !== 'GET') return undefined;
        // The next load is slow, so that the chat would have time to show this one.
        app.intercept = () => pause(100);
        // Reading a real `Response` can take until the next load has replaced this one.
        return { ok: true, status: 200, text: () => network.promise.then(() => '{"messages":[],"stream":null}') };
      };
      const lengths = [];
      tab.chat.sendMessage({ text: 'weather Oslo' });
      await show([tab], 'streaming', DURING_TOOL);
      tab.chat['~registerMessagesCallback'](() => lengths.push(tab.chat.messages.length));
      tab.chat['~registerStatusCallback'](() => tab.chat.status === 'ready' && network.resolve());
      app.tool.resolve('sunny');
      await app.agree([tab], ANSWERED);
      await app.reloaded();
      assert.deepEqual([...new Set(lengths)], [2]);
    });

    const START = [{ type: 'start' }, { type: 'text-start', id: 'text' }, { type: 'text-delta', id: 'text', delta: 'Let me' }];
    const FAULTS = {
      'a failed stream': [{ end: 'failed', error: 'No model.' }, 'No model.'],
      'a missing message': [{ index: 2 }, 'A part of the answer is missing.'],
      "the model's error": [{ events: [{ type: 'error', errorText: 'Overloaded.' }] }, 'Overloaded.'],
    };
    for (const [fault, [fields, error]] of Object.entries(FAULTS)) {
      test(`${fault} is an error, once`, async (t) => {
        const app = new Application(t, version);
        app.startAnswer = ({ stream }) => relay.publish(stream, { attempt: 1, writer: 'first', index: 0, events: START });
        const [tab] = await app.openTabs(1);
        tab.chat.sendMessage({ text: 'weather Oslo' });
        await show([tab], 'streaming', ['weather Oslo', 'Let me']);
        await relay.publish(app.conversation.stream, { attempt: 1, writer: 'first', index: 1, ...fields });
        await show([tab], 'error', ['weather Oslo', 'Let me']);
        await app.reloaded();
        assert.deepEqual(tab.errors, [error]);
        if (fields.end) return;

        // A retry of the job publishes nothing on the user's channel until it saves.
        const retry = app.answer(app.conversation);
        await show([tab], 'streaming', DURING_TOOL);
        app.tool.resolve('sunny');
        await retry;
        await app.agree([tab], ANSWERED);
      });
    }

    test('a logout clears the conversation and its running answer', async (t) => {
      const app = new Application(t, version);
      let token = sign(app.user);
      const [tab] = await app.openTabs(1, { token: () => token });
      tab.chat.sendMessage({ text: 'weather Oslo' });
      await show([tab], 'streaming', DURING_TOOL);
      app.intercept = () => new Response('', { status: 401 });
      token = null;
      tab.client.refresh();
      await show([tab], 'ready', []);
    });
  });

  test(`has the types of ai ${version}`, async (t) => {
    const folder = mkdtempSync(join(tmpdir(), 'wrs-ai-types-'));
    t.after(() => rmSync(folder, { recursive: true }));
    const types = (name) => [join(ROOT, 'tests/browser/node_modules', name, 'dist/index.d.ts')];
    const compilerOptions = {
      target: 'es2022', module: 'esnext', moduleResolution: 'bundler', lib: ['es2024', 'dom', 'dom.iterable', 'dom.asynciterable'],
      types: ['node'], typeRoots: [join(ROOT, 'clients/js/node_modules/@types')],
      allowJs: true, checkJs: true, strict: true, noEmit: true, skipLibCheck: true,
      paths: { ai: types(PACKAGES[version].ai), '@ai-sdk/react': types(PACKAGES[version].react), 'wrs-client/*': [join(ROOT, 'clients/js/*/types.d.ts')] },
    };
    writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify({ compilerOptions, files: ['page.ts', join(ROOT, 'clients/js/ai/index.js'), join(ROOT, 'clients/js/ai/server/index.js')] }));
    writeFileSync(join(folder, 'page.ts'), `
      import { Chat } from '@ai-sdk/react';
      import { streamText, type UIMessage } from 'ai';
      import { chatRoute, memoryStore } from 'wrs-client/ai/server';
      import { Relay } from 'wrs-client/backend';
      import { chatTransport } from 'wrs-client/ai';
      import { createClient } from 'wrs-client/store';
      type Message = UIMessage<{ model: string }>;
      const transport = chatTransport<Message>(createClient({ url: '', token: '' }), { api: '/api/agent', fetch });
      const unsync: () => void = transport.sync(new Chat<Message>({ id: 'a chat', transport }), 'user:ada');
      const options = { relay: new Relay(''), store: memoryStore(), user: () => null };
      chatRoute<Message>({ ...options, run: ({ messages }) => streamText({ model: messages[0].metadata!.model, prompt: '' }) });
      chatRoute({ ...options, run: async () => streamText({ model: '', prompt: '' }).toUIMessageStream() });
      // @ts-expect-error
      transport.sync({ id: 'a chat' }, 'user:ada');`);
    await promisify(execFile)(join(ROOT, 'clients/js/node_modules/.bin/tsc'), ['-p', folder]).catch(({ stdout, message }) => assert.fail(stdout || message));
  });
}
