// One page with the SDK's real `Chat`, and what its user can do.

import { chatTransport } from '../../../clients/js/ai/index.js';
import { createClient } from '../../../clients/js/store/index.js';
import { ownersOf } from './checks.mjs';
import { sleep } from './clock.mjs';
import { Line, toResponse } from './line.mjs';

export class Tab {
  #world;
  #client;
  #transport;
  #unsync;
  /** The ids of the messages that this page has ever shown. */
  #shown = new Set();
  #posts = 0;
  /** The new prompts that this page has posted, unless its user may have removed them since. */
  postedIds = new Set();
  /** The user of the page's cookie. */
  user;
  hasChangedUser = false;
  reachesBackend = true;
  lagSeconds = 0;
  /** What happens to the next POST: `repeat` or `lose-response`. */
  mishap = null;

  constructor(world, name, user, isReleased, { mayResumeTools = true } = {}) {
    const { origin, random, product: { Chat, ai, releasedTransport }, checks, tokens } = world;
    this.#world = world;
    Object.assign(this, { name, user, isReleased });
    this.line = new Line(origin, { transport: random.pick(['websocket', 'sse']) });
    this.#client = createClient({ url: this.line.url, token: () => tokens[this.user] });
    this.#transport = (isReleased ? releasedTransport : chatTransport)(this.#client, { fetch: (url, init) => this.#fetch(url, init) });
    const onToolCall = ({ toolCall: { toolName, toolCallId } }) => {
      if (toolName === 'locate') sleep(random.pick([0, 0, 2])).then(() => this.chat.addToolOutput({ toolCallId, output: name }));
    };
    this.chat = new Chat({
      id: 'main',
      transport: this.#transport,
      experimental_queue: random.chance(0.3) && !isReleased,
      sendAutomaticallyWhen: (chat) => ai.lastAssistantMessageIsCompleteWithToolCalls(chat) || ai.lastAssistantMessageIsCompleteWithApprovalResponses(chat),
      onToolCall,
      onError: (error) => checks.onTabError(this, error),
    });
    this.chat['~registerMessagesCallback'](() => {
      for (const { id } of this.chat.messages) this.#shown.add(id);
      checks.onShow(this);
    });
    this.#unsync = this.#transport.sync(this.chat, isReleased ? `conversations:${user}` : { onPendingToolCall: mayResumeTools ? random.pick([onToolCall, undefined]) : undefined });
  }

  get isBusy() {
    return ['submitted', 'streaming'].includes(this.chat.status);
  }

  get isPosting() {
    return this.#posts > 0;
  }

  /** A prompt starts with the user whose conversation is on the screen. With `messageId`, it is an edit. */
  ask(tool, messageId) {
    const [author = 'anyone'] = ownersOf(this.chat.messages);
    const text = `${author} ${tool} ${this.#world.nextNumber()}`;
    if (messageId) this.postedIds.clear();
    this.chat.sendMessage({ text, messageId });
    return text;
  }

  regenerate(messageId) {
    this.postedIds.clear();
    this.chat.regenerate({ messageId });
  }

  /** The SDK's recovery from an error. After an error that is not the turn's, this only hides messages. */
  removeLastTurn() {
    const index = this.chat.messages.findLastIndex(({ role }) => role === 'user');
    this.postedIds.delete(this.chat.messages[index]?.id);
    this.chat.messages = this.chat.messages.slice(0, index);
  }

  approve(approved) {
    const call = this.chat.lastMessage?.parts.find(({ state }) => state === 'approval-requested');
    if (call) this.chat.addToolApprovalResponse({ id: call.approval.id, approved });
  }

  stop() {
    return this.#transport.stop('main').then(() => true, () => false);
  }

  refreshToken() {
    return this.#client.refresh().catch(() => {});
  }

  close() {
    this.reachesBackend = false;
    this.#unsync();
    this.chat.stop();
    this.#client.close();
    this.line.remove();
  }

  async #fetch(url, { method, body, signal }) {
    const { messages, messageId, trigger } = JSON.parse(body ?? '{}');
    if (trigger === 'submit-message' && !messageId && messages.at(-1)?.role === 'user') this.postedIds.add(messages.at(-1).id);
    if (!this.reachesBackend) throw new TypeError('Failed to fetch');
    const aborted = new Promise((resolve, reject) => { signal.addEventListener('abort', () => reject(signal.reason)); });
    const weight = Number(method === 'POST');
    this.#posts += weight;
    return toResponse(await Promise.race([aborted, this.#exchange(url, method, body)]).finally(() => { this.#posts -= weight; }));
  }

  async #exchange(url, method, body) {
    const world = this.#world;
    const cause = { user: this.user, shown: new Set(this.#shown), held: body && new Set(this.chat.messages.map(({ id }) => id)) };
    const lag = () => sleep(0.005 + this.lagSeconds * world.random.fraction());
    const deliver = () => world.pickBackend().handle(url, method, { ...cause, post: body && { ...JSON.parse(body), request: world.nextNumber() } });
    const mishap = body && this.mishap;
    if (mishap) this.mishap = null;
    if (mishap === 'repeat') sleep(world.random.pick([0, 1, 6])).then(deliver);
    await lag();
    const response = await deliver();
    world.log(`${this.name} ${method} ${response.status} ${response.status === 200 ? '' : response.text}`);
    await lag();
    if (mishap === 'lose-response' || !this.reachesBackend) throw new TypeError('Failed to fetch');
    if (body) this.lastPost = JSON.parse(body);
    return response;
  }
}
