// One page with the SDK's real `Chat`, and what its user does. A seed selects the page's options and its steps.

import { Random } from '../../interop/model/random.mjs';
import { sleep } from '../chat_model/clock.mjs';
import { Agent, PROMPTS } from './agent.mjs';

const STEPS = ['ask', 'ask', 'ask', 'respond', 'respond', 'respond', 'respond', 'continue', 'edit', 'regenerate', 'stop', 'interject', 'offline', 'recover', 'recover', 'hide'];
const STEPS_PER_SEED = 6;
const PHOTO = { type: 'file', mediaType: 'image/png', url: 'data:image/png;base64,AAAA' };
// Everything that is slow takes longer than this, and everything else takes less.
const MIDWAY_SECONDS = 1;
const PAGE_TOOL_SECONDS = 3;
const SETTLE_MS = 20_000;

/** All pages start their steps at the same instants, so that their requests overlap. */
const settle = () => new Promise((resolve) => { setTimeout(resolve, 2 * SETTLE_MS - performance.now() % SETTLE_MS); });
const isWaiting = ({ state }) => state === 'input-available' || state === 'approval-requested';
/** The ids of messages and approvals are random. */
const withoutIds = (name, value) => (name === 'id' || name === 'approvalId' ? undefined : value);

export class Page {
  #log = [];
  #random;
  #site;
  #chat;
  #prompts = 0;
  /** The prompts whose last request or turn has failed. */
  #failedIds = new Set();

  constructor(product, seed, createSite) {
    const { ai, Chat } = product;
    const random = this.#random = new Random(seed);
    const options = { sendsAutomatically: random.chance(0.5), queues: random.chance(0.3), stepsMax: random.pick([1, 5, 5]) };
    this.#record(options);
    const site = this.#site = createSite(new Agent(ai, (entry) => this.#record(entry), options.stepsMax).run);
    const isComplete = (chat) => ai.lastAssistantMessageIsCompleteWithToolCalls(chat) || ai.lastAssistantMessageIsCompleteWithApprovalResponses(chat);
    this.#chat = new Chat({
      id: 'main',
      transport: site.transport,
      experimental_queue: options.queues,
      sendAutomaticallyWhen: options.sendsAutomatically ? isComplete : undefined,
      onToolCall: ({ toolCall }) => this.#runTool(toolCall),
      onError: ({ message }) => this.#record({ onError: message }),
      onFinish: (end) => this.#onFinish(end),
    });
  }

  /** Returns what both sites must agree on. */
  async run() {
    this.#site.open(this.#chat);
    await settle();
    for (let step = 0; step < STEPS_PER_SEED;) {
      const kind = this.#random.pick(STEPS);
      if (!this.#isPossible(kind)) continue;
      this.#record({ step: kind });
      await this.#steps[kind]();
      await settle();
      const { status, messages, experimental_queuedMessages: queued } = this.#chat;
      this.#record({ status, messages, queued });
      step++;
    }
    this.#site.close();
    return this.#log;
  }

  #record(entry) {
    this.#log.push(JSON.parse(JSON.stringify(entry, withoutIds)));
  }

  async #runTool({ toolName, toolCallId }) {
    if (toolName !== 'locate') return;
    this.#record({ tool: toolName, toolCallId });
    await sleep(PAGE_TOOL_SECONDS);
    this.#chat.addToolOutput({ tool: toolName, toolCallId, output: 'Oslo' });
  }

  #onFinish(end) {
    const prompt = end.messages.findLast(({ role }) => role === 'user');
    const isUnsentResponse = this.#site.isOffline && end.messages.at(-1) !== prompt;
    if (!end.isError) this.#failedIds.delete(prompt.id);
    else if (!isUnsentResponse) this.#failedIds.add(prompt.id);
    this.#site.onFinish(end);
  }

  get #userMessages() {
    return this.#chat.messages.filter(({ role }) => role === 'user');
  }

  /** The prompts of the failed turns at the end. */
  get #failedPrompts() {
    return this.#userMessages.slice(this.#userMessages.findLastIndex(({ id }) => !this.#failedIds.has(id)) + 1);
  }

  get #waitingCalls() {
    return this.#chat.lastMessage?.parts.filter(isWaiting) ?? [];
  }

  /** Whether the SDK would send a new prompt at once. */
  get #isFree() {
    return !this.#chat.queueEnabled || !(this.#chat.isWaitingForUser() || this.#chat.experimental_queuedMessages.length);
  }

  #isPossible(kind) {
    const { messages, lastMessage } = this.#chat;
    switch (kind) {
      case 'ask': return true;
      case 'respond': return this.#waitingCalls.length > 0;
      // Permitted by docs/spec/conversations.md#differences-from-the-sdks-transport: while a call waits, a continuation only loads.
      // After an approval that a prompt has overtaken, the SDK itself would copy that earlier message into the answer.
      case 'continue': return messages.length > 0 && this.#waitingCalls.length === 0 && [undefined, lastMessage.id].includes(this.#chat.pendingApprovalMessageId);
      case 'edit': case 'regenerate': return messages.length > 0;
      case 'recover': return this.#isFree && this.#failedPrompts.length > 0;
      case 'hide': return this.#isFree && lastMessage?.role === 'assistant' && this.#failedPrompts.length < this.#userMessages.length && !lastMessage.parts.some(({ toolCallId }) => toolCallId);
      default: return this.#isFree;
    }
  }

  #ask(kinds = PROMPTS, messageId = undefined) {
    const kind = this.#random.pick(kinds);
    const number = ++this.#prompts;
    return this.#chat.sendMessage({ text: `${kind} ${number}`, files: kind === 'photo' ? [PHOTO] : [], messageId }, { body: { number } });
  }

  /** A load follows each request. A program that acts at once is faster than that load. */
  async #pauseOrNot() {
    if (this.#random.chance(0.5)) await settle();
  }

  #steps = {
    ask: () => this.#ask(),
    respond: async () => {
      const { toolCallId, approval } = this.#random.pick(this.#waitingCalls);
      const isPositive = this.#random.chance(0.7);
      this.#site.isOffline = this.#random.chance(0.15);
      if (approval) await this.#chat.addToolApprovalResponse({ id: approval.id, approved: isPositive, reason: 'I say so.' });
      else await this.#chat.addToolOutput({ toolCallId, ...(isPositive ? { output: '14C' } : { state: 'output-error', errorText: 'No seat.' }) });
      await settle();
      this.#site.isOffline = false;
    },
    continue: () => this.#chat.sendMessage(),
    edit: () => this.#ask(PROMPTS, this.#random.pick(this.#userMessages).id),
    regenerate: () => this.#chat.regenerate({ messageId: this.#random.pick([undefined, this.#random.pick(this.#chat.messages).id]) }),
    stop: async () => {
      const isSlowOnServer = this.#random.chance(0.6);
      this.#ask(isSlowOnServer ? ['slow', 'wait'] : ['locate']);
      await sleep(MIDWAY_SECONDS);
      await this.#site.stop();
      if (isSlowOnServer && this.#random.chance(0.5)) await this.#ask();
    },
    // The user does not wait for the answer: the prompt is queued, sent now, or sent after the SDK's own `stop`.
    interject: async () => {
      const chat = this.#chat;
      this.#ask(['slow', 'wait']);
      await sleep(MIDWAY_SECONDS);
      if (!chat.queueEnabled) await chat.stop();
      await this.#ask();
      const [queued] = chat.experimental_queuedMessages ?? [];
      if (queued && this.#random.chance(0.6)) await chat.experimental_sendQueuedMessageNow(queued.id);
    },
    offline: async () => {
      this.#site.isOffline = true;
      await this.#ask();
      this.#site.isOffline = false;
    },
    // The SDK's recovery from an error. The page removes the last failed turns, or only the first of them.
    recover: async () => {
      const chat = this.#chat;
      if (this.#random.chance(0.5)) await this.#ask(['fail', 'photo']);
      await this.#pauseOrNot();
      const indexes = this.#failedPrompts.map((prompt) => chat.messages.indexOf(prompt));
      if (this.#random.chance(0.7)) chat.messages = chat.messages.slice(0, this.#random.pick(indexes));
      else chat.messages = [...chat.messages.slice(0, indexes[0]), ...chat.messages.slice(indexes[1] ?? Infinity)];
      await this.#pauseOrNot();
      await this.#ask();
    },
    hide: () => {
      this.#site.hideAll();
      return this.#ask();
    },
  };
}
