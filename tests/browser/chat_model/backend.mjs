// One backend process, which can freeze or crash at any of its requests, and the scripted agent that it runs.

import { Relay } from '../../../clients/js/backend/index.js';
import { SETTINGS } from '../users.mjs';
import { sleep } from './clock.mjs';
import { DatabaseError } from './database.mjs';
import { Line } from './line.mjs';

// The slow tool takes longer than a writer may be silent.
const TOOL_SECONDS = { mail: 0.4, draw: 0.2, slow: 38 };
const IMAGE = 'x'.repeat(2000);

export class Backend {
  #world;
  #relay;
  /** Resolves when the process continues. */
  #thaw = null;
  #wake = () => {};
  #trap = null;
  #onCrash;
  #crashed = new Promise((resolve) => { this.#onCrash = resolve; });
  hasCrashed = false;

  constructor(world) {
    this.#world = world;
    this.line = new Line(world.origin, { exchange: (...request) => this.#io(() => world.server.exchange(...request)) });
    this.#relay = new Relay(this.line.url, SETTINGS.WRS_AUTH_TOKEN);
    if (world.options.queue) this.#route({}).work({ stop: new AbortController().signal });
  }

  get isFrozen() {
    return this.#thaw !== null;
  }

  /** Calls `fault` after this many further steps, each of which is the start or the end of a request. */
  setTrap(steps, fault) {
    this.#trap = { steps, fault };
  }

  freeze(seconds) {
    this.#thaw ??= new Promise((resolve) => { this.#wake = resolve; });
    sleep(seconds).then(() => this.heal());
  }

  crash() {
    this.hasCrashed = true;
    this.#thaw = new Promise(() => {});
    this.#onCrash({ status: 502, text: '' });
  }

  heal() {
    this.#trap = null;
    if (this.hasCrashed) return;
    this.#thaw = null;
    this.#wake();
  }

  /** `cause` has the request's user, and what the checks need to know about it. */
  handle(url, method, cause) {
    const request = { url: `http://localhost${url}`, body: [Buffer.from(JSON.stringify(cause.post ?? ''))], json: async () => cause.post };
    const respond = async () => {
      const isStop = method === 'DELETE' || cause.post?.wrs?.abandoned;
      if (isStop) this.#world.checks.onStop(cause.user, 1);
      const response = await this.#route(cause)[method](request).finally(() => isStop && this.#world.checks.onStop(cause.user, -1));
      const text = await response.text();
      this.#world.checks.onResponse(text);
      return { status: response.status, text };
    };
    return Promise.race([this.#crashed, this.#io(respond).catch((error) => {
      if (!(error instanceof DatabaseError)) this.#world.checks.fail('no-exception', error.stack);
      return { status: 500, text: '' };
    })]);
  }

  async #step() {
    if (this.#trap && this.#trap.steps-- === 0) this.#trap.fault();
    while (this.#thaw) await this.#thaw;
  }

  async #io(operation) {
    await this.#step();
    const result = await operation();
    await this.#step();
    return result;
  }

  /** A route has no state, so each request gets its own, whose store knows the cause of each save. */
  #route(cause) {
    const { product, database, options, random } = this.#world;
    const load = (user, id) => database.load(user, id);
    const save = (user, id, value, version) => database.save(user, id, value, version, cause);
    const slowly = (operation) => (...args) => this.#io(async () => {
      await sleep(random.pick([0.002, 0.002, 0.02, 0.1]));
      return operation(...args);
    });
    const run = (turn) => this.#answer(turn);
    return product.chatRoute({ ...options, relay: this.#relay, user: () => cause.user, store: { load: slowly(load), save: slowly(save) }, run });
  }

  /** Yields the chunks of `streamText`, which is too slow for this test. A prompt names its tool, and a tool that has started ignores its signal. */
  async* #answer({ messages, signal, user, body, context }) {
    const { checks, database, options } = this.#world;
    const { stream } = checks.savedOf(user);
    const pause = (seconds) => sleep(seconds).then(() => this.#step());
    const { role, parts } = messages.at(-1);
    checks.onRun(body.request, messages);
    if (options.beforeTurn && context.request !== body.request) checks.fail('own-context', `request ${body.request} has the context of ${context.request}`);
    yield { type: 'start' };
    for (const { toolCallId, approval } of parts.filter(({ state }) => state === 'approval-responded')) {
      if (approval.approved) checks.onApprovedTool(toolCallId);
      await pause(0.4);
      yield approval.approved ? { type: 'tool-output-available', toolCallId, output: 'booked' } : { type: 'tool-output-denied', toolCallId };
    }
    yield* [{ type: 'start-step' }, { type: 'text-start', id: 'text' }, { type: 'text-delta', id: 'text', delta: `${user} ` }];
    await pause(0.5);
    if (signal.aborted) return;
    checks.onNextStep(user, stream);
    yield* [{ type: 'text-delta', id: 'text', delta: `answer${body.request}.` }, { type: 'text-end', id: 'text' }];
    const toolName = role === 'user' ? parts[0].text.split(' ')[1] : 'talk';
    const toolCallId = crypto.randomUUID();
    if (toolName === 'throw') throw new Error('The model has failed.');
    if (toolName !== 'talk') yield { type: 'tool-input-available', toolCallId, toolName, input: {} };
    if (toolName === 'book') yield { type: 'tool-approval-request', toolCallId, approvalId: `for-${toolCallId}` };
    if (toolName in TOOL_SECONDS) {
      await pause(TOOL_SECONDS[toolName]);
      const output = toolName === 'draw' ? IMAGE : database.pickOutput('done');
      checks.onOutput(toolCallId, output);
      yield { type: 'tool-output-available', toolCallId, output };
    }
    yield { type: 'finish' };
  }
}
