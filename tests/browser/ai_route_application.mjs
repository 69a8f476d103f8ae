// An application whose route is `chatRoute`, with the real `streamText` of one version of the AI SDK.

import { runAgent } from './agent.mjs';
import { Application, relay } from './ai_application.mjs';
import { importServer } from './chat_packages.mjs';

const { Request } = globalThis;
const servers = { 6: await importServer(6), 7: await importServer(7) };

export class RouteApplication extends Application {
  syncOptions = {};
  /** The argument of each call of `run`. */
  turns = [];
  background = [];
  #t;

  constructor(t, version, { run = (turn) => runAgent(version, turn, { toolResult: this.tool.promise }), hasQueue, server = servers[version], ...options } = {}) {
    super(t, version);
    this.#t = t;
    const { chatRoute, memoryStore } = server;
    const store = this.store = memoryStore();
    Object.defineProperty(this, 'conversation', { get: () => store.load(this.user, 'a chat')?.value ?? { messages: [], stream: null } });
    this.queue = hasQueue ? `jobs:${this.user}` : undefined;
    const record = (turn) => this.turns.push(turn) && run(turn);
    this.route = chatRoute({ relay, store, queue: this.queue, user: () => this.user, run: record, waitUntil: (work) => this.background.push(work), ...options });
    t.after(() => Promise.all(this.background));
  }

  handle(init, path = '/?id=a chat') {
    return this.route[init.method](new Request(`http://localhost${path}`, init));
  }

  post(message, fields) {
    return this.handle({ method: 'POST', body: JSON.stringify({ id: 'a chat', messages: [message], trigger: 'submit-message', wrs: {}, ...fields }) });
  }

  async load() {
    return (await this.handle({ method: 'GET' })).json();
  }

  /** Returns a function that stops the worker. */
  work() {
    const controller = new AbortController();
    const working = this.route.work({ stop: controller.signal });
    const stop = () => controller.abort() ?? working;
    this.#t.after(stop);
    return stop;
  }
}
