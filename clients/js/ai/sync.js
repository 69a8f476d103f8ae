// Keeps one of the SDK's chats in step with the saved conversation and its running answer.
import { Answer, interruption } from './answer.js';
import { Loader } from './loader.js';
import { mayConcern } from './notification.js';
import { isToolCall, withResponses } from './tool-calls.js';

/** @import { Client } from '../store/types.js' */
/** @import { Conversation, Route } from './route.js' */
/** @import { SyncOptions, SyncedChat } from './types.js' */

/**
 * @typedef {object} Contents What a chat holds.
 * @property {string | null} user
 * @property {string} seen The latest revision up to which the chat has shown everything.
 * @property {{ answer: Answer, revision?: string } | null} reading The answer that the chat reads or has read last, and what it has seen at its end.
 * @property {Conversation | null} loaded The result of the last load. The next one transfers only what has changed since.
 * @property {Set<string>} toolCallIds The calls that the page has received.
 */

// A writer saves before it closes its stream, so the end of a saved answer gets this long to arrive.
const ENDED_WAIT_MS = 3_000;
// This is longer than the time between two loads, so that one failed check does not interrupt the chat.
const RELAY_DOWN_WAIT_MS = 7_000;
// A frozen backend must not keep a busy chat from asking another one.
const BUSY_LOAD_MS_MAX = 10_000;
const RELAY_DOWN = new Error('The answer cannot be reached at the moment.');

/** A chat outlives its sync, as when a component mounts again. @type {WeakMap<SyncedChat, Contents>} */
const contentsOf = new WeakMap();
/** @returns {Contents} */
const noContents = () => ({ user: null, seen: '', reading: null, loaded: null, toolCallIds: new Set() });

export class ChatSync {
  #client;
  #route;
  #chat;
  #options;
  #contents;
  #loader = new Loader((signal) => this.#load(signal), () => this.#isBusy || this.#isTurnRunning);
  #isTurnRunning = false;
  /** Whether the client has lost its user or its right. The backend's session can outlast that, so loads wait for the next user or subscription. */
  #isSuspended = false;
  /** @type {Pick<Client, 'user' | 'relay'>} */
  #login = { user: null, relay: null };
  /** @type {string | undefined} */
  #channel;
  /** The conversation that the chat was last given, as JSON, unless it has read an answer since. @type {string | null} */
  #shown = null;
  /** The answer for the call that the chat is about to make to its transport. @type {Answer | null} */
  #handover = null;
  #stopWaiting = () => {};
  #unwatchChannel = () => {};
  #unwatchClient;

  /** @param {Client} client @param {Route} route @param {SyncedChat} chat @param {SyncOptions} options */
  constructor(client, route, chat, options) {
    this.#client = client;
    this.#route = route;
    this.#chat = chat;
    this.#options = options;
    this.#contents = contentsOf.get(chat) ?? noContents();
    contentsOf.set(chat, this.#contents);
    this.#unwatchClient = client.subscribe((login) => this.#onLogin(login));
    if (options.channel) this.#watch(options.channel);
    else this.reload();
  }

  get chat() {
    return this.#chat;
  }

  get chatId() {
    return this.#chat.id;
  }

  get tabState() {
    return { user: this.#contents.user ?? this.#client.user, seen: this.#contents.seen };
  }

  get #isBusy() {
    return this.#chat.status === 'submitted' || this.#chat.status === 'streaming';
  }

  close() {
    this.#unwatchClient();
    this.#unwatchChannel();
    this.#stopWaiting();
    this.#loader.cancel();
  }

  /** Loads once the chat has changed its status, which it does a few microtasks after a request ends. */
  reload() {
    if (!this.#isSuspended) this.#loader.restart(0);
  }

  /** Returns the answer if the transport is being called because this sync resumes it. */
  takeHandover() {
    const answer = this.#handover;
    this.#handover = null;
    return answer;
  }

  /** @param {Answer} answer @param {string | undefined} revision */
  onAnswerStart(answer, revision) {
    this.#follow({ answer, revision });
    this.#loader.restart();
  }

  /** The application itself resumes the answer. @param {Answer} answer @param {Conversation} conversation */
  onResume(answer, { messages, user, revision }) {
    if (user) this.#setUser(user);
    if (this.#isBusy) return this.onAnswerStart(answer, undefined);
    this.#chat.messages = messages;
    this.onAnswerStart(answer, revision);
  }

  /** @param {string | undefined} code */
  onRefusal(code) {
    if (code === 'other-user') this.#clear();
    else if (code === 'outdated' || code === 'superseded') this.#shown = null;
  }

  /** @param {string} toolCallId */
  onToolCall(toolCallId) {
    this.#contents.toolCallIds.add(toolCallId);
  }

  /** @param {Answer} answer @param {boolean} hasReachedEnd */
  onReadEnd(answer, hasReachedEnd) {
    const { reading } = this.#contents;
    if (hasReachedEnd && reading?.answer === answer && reading.revision) this.#contents.seen = reading.revision;
    this.reload();
  }

  /** @param {Pick<Client, 'user' | 'relay'>} login */
  #onLogin({ user, relay }) {
    const before = this.#login;
    this.#login = { user, relay };
    // The client drops its connection when the user changes. While wrs is down, that is the only sign, because `user` is not verified.
    if (before.relay && !relay) this.#suspend();
    if (!user || user === before.user) return;
    this.#isSuspended = false;
    if (user === this.#contents.user) return;
    this.#setUser(user);
    // The route's channel is the previous user's. Its view can report the loss of its data only now, which would suspend the chat for good.
    if (!this.#options.channel) this.#unwatch();
    // A load that is in flight may have the previous user's credentials.
    this.reload();
  }

  /** @param {string | null} user */
  #setUser(user) {
    if (this.#contents.user && user !== this.#contents.user) this.#clear();
    this.#contents.user = user;
  }

  /** A live view knows when a change may have been missed, and loses its data with its user or its right. @param {string} channel */
  #watch(channel) {
    if (channel === this.#channel) return;
    this.#unwatch();
    this.#channel = channel;
    const load = () => {
      this.#isSuspended = false;
      this.#loader.request();
      return true;
    };
    const live = this.#client.live(channel, { load, apply: (data, message) => (mayConcern(message, this.#chat.id) ? load() : data) });
    let before = live.get();
    this.#unwatchChannel = live.subscribe((view) => {
      if (view.error && view.error !== before.error) this.#warn(`${channel}: ${view.error.message}`);
      if (before.data && !view.data) this.#suspend();
      before = view;
    });
  }

  #unwatch() {
    this.#unwatchChannel();
    this.#unwatchChannel = () => {};
    this.#channel = undefined;
  }

  /** @param {AbortSignal} signal */
  async #load(signal) {
    try {
      const options = { headersMs: this.#isBusy ? BUSY_LOAD_MS_MAX : undefined, previous: this.#contents.loaded };
      const conversation = await this.#route.load(this.#chat.id, { signal }, options);
      if (signal.aborted) return false;
      // The chat gets a copy, because the SDK and the page can change messages in place.
      this.#onLoad(structuredClone(conversation));
      this.#contents.loaded = conversation;
      return true;
    } catch (error) {
      if (signal.aborted) return false;
      if (Object(error).code === 'no-user') this.#setUser(null);
      this.#warn(error);
      return false;
    }
  }

  /** @param {Conversation} conversation */
  #onLoad(conversation) {
    const { user, stream } = conversation;
    if (user && this.#client.user && user !== this.#client.user) {
      // A login in another tab has changed the cookie, and the client still has the previous token.
      this.#setUser(null);
      this.#client.refresh().catch((error) => this.#warn(error));
      throw new Error("The route's user is not the user of the client's token.");
    }
    this.#setUser(user ?? this.#client.user);
    const channel = this.#options.channel ?? conversation.channel;
    if (channel) this.#watch(channel);
    else this.#warn('The route names no channel, so pass one to sync.');
    this.#isTurnRunning = stream !== null && this.#route.checksRequests;
    if (this.#isBusy) return this.#limitWait(conversation);
    this.#recover(conversation);
    if (stream) this.#resume(conversation, stream);
    else this.#show(conversation);
  }

  /** Clears an error that concerned only the reading of an answer, once that answer is saved or can be read again. @param {Conversation} conversation */
  #recover({ stream, error, isRelayDown }) {
    const readError = this.#contents.reading?.answer.error;
    const hasRecovered = stream ? readError === RELAY_DOWN && !isRelayDown : error === null;
    if (!readError || !hasRecovered) return;
    if (this.#chat.error === readError) this.#chat.clearError?.();
    this.#follow(null);
  }

  /** Ends the wait for a stream that has expired, cannot be reached, or was never closed. @param {Conversation} conversation */
  #limitWait({ stream, error, isRelayDown }) {
    const answer = this.#contents.reading?.answer;
    if (answer?.channel === stream) answer.limitWait(isRelayDown ? { error: RELAY_DOWN, ms: RELAY_DOWN_WAIT_MS } : null);
    else answer?.limitWait({ error: error ? new Error(error) : interruption('The answer has ended.'), ms: ENDED_WAIT_MS });
  }

  /** @param {Conversation} conversation */
  #show({ messages, revision = '' }) {
    this.#contents.seen = revision;
    // An unchanged conversation must not remove a prompt that could not be sent, because `regenerate` retries it.
    const json = JSON.stringify(messages);
    if (json === this.#shown) return;
    this.#follow(null);
    this.#shown = json;
    // The page may have added responses that it has not sent yet.
    const last = messages.at(-1);
    const responded = withResponses(last, this.#chat.messages.find(({ id }) => id === last?.id));
    this.#chat.messages = responded ? [...messages.slice(0, -1), responded] : messages;
    this.#offerPendingToolCalls();
  }

  #offerPendingToolCalls() {
    const { onPendingToolCall } = this.#options;
    const received = this.#contents.toolCallIds;
    const pending = (this.#chat.messages.at(-1)?.parts ?? []).filter(isToolCall).filter((call) => call.state === 'input-available' && !call.providerExecuted);
    this.#contents.toolCallIds = new Set(pending.map(({ toolCallId }) => toolCallId).filter((id) => onPendingToolCall || received.has(id)));
    for (const call of pending.filter(({ toolCallId }) => !received.has(toolCallId))) {
      const tool = call.type === 'dynamic-tool' ? { toolName: call.toolName, dynamic: /** @type {const} */ (true) } : { toolName: call.type.slice('tool-'.length) };
      const toolCall = { ...tool, toolCallId: call.toolCallId, input: call.input };
      Promise.resolve({ toolCall }).then(onPendingToolCall).catch((error) => this.#warn(error));
    }
  }

  /** @param {Conversation} conversation @param {string} stream */
  #resume(conversation, stream) {
    const { messages, revision } = conversation;
    const { reading } = this.#contents;
    const answer = reading?.answer.channel === stream ? reading.answer : new Answer(this.#client, stream);
    if (answer.isFinished) {
      // The answer is not saved yet, so the chat keeps what it has read. If its job is retried, only the stream says so.
      this.#stopWaiting();
      this.#stopWaiting = answer.onNextAttempt(() => this.reload());
      return;
    }
    this.#follow({ answer, revision });
    this.#limitWait(conversation);
    this.#chat.messages = messages;
    this.#handover = answer;
    // `resumeStream` makes the chat busy only later, but the loader must already poll.
    this.#isTurnRunning = true;
    // After a tool result or an approval from a page, the answer extends the last message. `resumeStream` would empty that message first.
    // `sendMessage` keeps it, and posts nothing because of the handover.
    if (messages.at(-1)?.role === 'assistant') this.#chat.sendMessage();
    else this.#chat.resumeStream();
  }

  /** @param {Contents['reading']} reading */
  #follow(reading) {
    this.#stopWaiting();
    if (this.#contents.reading?.answer !== reading?.answer) this.#contents.reading?.answer.close();
    this.#contents.reading = reading;
    this.#shown = null;
  }

  #suspend() {
    this.#isSuspended = true;
    this.#loader.cancel();
    this.#clear();
  }

  #clear() {
    this.#follow(null);
    Object.assign(this.#contents, noContents());
    this.#isTurnRunning = false;
    /** Only version 7 of the SDK queues prompts. @type {SyncedChat & { experimental_queuedMessages?: { id: string }[], experimental_removeQueuedMessage?: (id: string) => void }} */
    const chat = this.#chat;
    for (const { id } of chat.experimental_queuedMessages ?? []) chat.experimental_removeQueuedMessage?.(id);
    chat.stop();
    chat.clearError?.();
    chat.messages = [];
  }

  /** The SDK's chat has no place for these errors. @param {unknown} error */
  #warn(error) {
    console.warn(`wrs: cannot sync the chat ${this.#chat.id}:`, error);
  }
}
