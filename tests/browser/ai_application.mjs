// A server for one test file, and applications on it. Each tab is the SDK's real `Chat`, with its own client and transport.

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before } from 'node:test';
import { chatTransport } from '../../clients/js/ai/index.js';
import { Relay } from '../../clients/js/backend/index.js';
import { createClient } from '../../clients/js/store/index.js';
import { NAMESPACES, PACKAGES, writeAnswer } from './agent.mjs';
import { eventually } from './browser.mjs';
import { startNode } from './node_of_wrs.mjs';
import { PATIENCE_MS, SETTINGS, sign } from './users.mjs';

const { Response } = globalThis;
export const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
export const asJson = (value) => JSON.parse(JSON.stringify(value));

export const DURING_TOOL = ['weather Oslo', 'Let me check. [input-available]'];
export const ANSWERED = ['weather Oslo', 'Let me check. [output-available] That is all.'];

export let node;
export let relay;
let dataDir;
let users = 0;

before(async () => {
  dataDir = mkdtempSync(join(tmpdir(), 'wrs-ai-'));
  node = await startNode({ ...SETTINGS, WRS_NAMESPACES: JSON.stringify(NAMESPACES), WRS_DATA_DIR: dataDir, WRS_ESCAPES: 'true' });
  relay = new Relay(node.origin, SETTINGS.WRS_AUTH_TOKEN);
});
after(async () => {
  await node?.stop();
  rmSync(dataDir, { recursive: true });
});

// One line per message, with its text and the states of its tool calls.
export function lines(messages) {
  const describePart = (part) => part.text ?? (part.toolCallId ? `[${part.state}]` : []);
  return messages.map(({ parts }) => parts.flatMap(describePart).join(' '));
}

/** The backend of one user's conversation, with a route of its own, and that user's tabs. */
export class Application {
  user = `user${++users}`;
  syncOptions = `conversations:${this.user}`;
  conversation = { messages: [], stream: null };
  /** The method and status of each request. */
  requests = [];
  tool = Promise.withResolvers();
  /** Runs before each request. A response replaces the route's. */
  intercept = () => {};
  startAnswer = (job) => { this.#answers.push(this.answer(job)); };
  #answers = [];
  #t;
  #version;

  constructor(t, version) {
    this.#t = t;
    this.#version = version;
    t.after(() => {
      this.tool.resolve('sunny');
      return Promise.all(this.#answers);
    });
  }

  count(request) {
    return this.requests.filter((each) => each === request).length;
  }

  async save(conversation) {
    this.conversation = conversation;
    await relay.publish(`conversations:${this.user}`, 'changed');
  }

  answer({ stream, messages }, options) {
    return relay.stream(stream, async (out) => {
      const answered = await writeAnswer(this.#version, out, messages, { toolResult: this.tool.promise });
      if (this.conversation.stream === stream) await this.save({ messages: answered, stream: null });
    }, options);
  }

  async handle({ method, body }) {
    const { messages, stream, isStopped } = this.conversation;
    if (method === 'GET') return Response.json({ messages, stream });
    if (method === 'DELETE') {
      if (stream) {
        this.conversation.isStopped = true;
        await relay.closeStream(stream);
      }
      return new Response();
    }
    if (stream && !isStopped) return new Response('An answer is running.', { status: 409 });
    const job = { messages: JSON.parse(body).messages, stream: `stream:${this.user}:${crypto.randomUUID()}` };
    await this.save({ ...job });
    await this.startAnswer(job);
    return Response.json({ stream: job.stream });
  }

  async openTab({ isSynced = true, token = sign(this.user), url = node.origin, createTransport = chatTransport, sync = this.syncOptions, ...options } = {}) {
    const { Chat } = await import(PACKAGES[this.#version].react);
    const client = createClient({ url, token });
    const fetch = async (path, init) => {
      const response = await this.intercept(init, path) ?? await this.handle(init, path);
      this.requests.push(`${init.method} ${response.status}`);
      return response;
    };
    const transport = createTransport(client, { fetch });
    const errors = [];
    const finishes = [];
    const chat = new Chat({ id: 'a chat', transport, onError: ({ message }) => errors.push(message), onFinish: (end) => finishes.push(end), ...options });
    const tab = { chat, client, transport, errors, finishes, unsync: () => {} };
    tab.sync = () => { tab.unsync = transport.sync(chat, sync); };
    tab.close = async () => {
      tab.unsync();
      await chat.stop();
      client.close();
    };
    this.#t.after(tab.close);
    if (isSynced) tab.sync();
    return tab;
  }

  // Waits until the tabs have loaded the conversation.
  async openTabs(count, options) {
    const tabs = await Promise.all(Array.from({ length: count }, () => this.openTab({ ...options, messages: [{ id: 'old', role: 'user', parts: [] }] })));
    await show(tabs, 'ready', lines(this.conversation.messages));
    return tabs;
  }

  // Waits until every tab has exactly the saved messages.
  async agree(tabs, wanted) {
    await soon(() => [this.conversation.stream, lines(this.conversation.messages)], [null, wanted]);
    await soon(() => tabs.map(({ chat }) => [chat.status, asJson(chat.messages)]), tabs.map(() => ['ready', asJson(this.conversation.messages)]));
  }

  // Causes two loads, one after the other.
  async reloaded() {
    for (let round = 0; round < 2; round++) {
      const loads = this.count('GET 200');
      await relay.publish(`conversations:${this.user}`, 'something else');
      await soon(() => this.count('GET 200') > loads, true);
    }
  }
}

export function show(tabs, status, wanted) {
  return soon(() => tabs.map(({ chat }) => [chat.status, lines(chat.messages)]), tabs.map(() => [status, wanted]));
}
