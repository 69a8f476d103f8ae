// Keeps one of the SDK's chats in step with the saved conversation and its running answer. docs/design/chats.md has the rules.
//
// A busy chat reads a stream, and a load only limits its wait. An idle chat shows what the last load has returned.
import { Answer, interruption } from './answer.js';
import { removedByPage } from './failed-turns.js';
import { Loader } from './loader.js';
import { makeReady } from './restored-error.js';
import { SessionWatch } from './session-watch.js';
import { isToolCall, withResponses } from './tool-calls.js';

/** @import { UIMessage, UIMessageChunk } from 'ai' */
/** @import { Client } from '../store/types.js' */
/** @import { Conversation, Route } from './route.js' */
/** @import { SyncOptions, SyncedChat } from './types.js' */
/** @import { Unsent } from './unsent.js' */

/** @typedef {{ answer: Answer, revision?: string, isOwn?: boolean, isStopped?: boolean }} Reading The chat has seen `revision` at the answer's end. */

/**
 * @typedef {object} Contents What a chat holds.
 * @property {string | null} user
 * @property {string} seen The latest revision up to which the chat has shown everything.
 * @property {Set<string>} shownIds The messages that the chat was last given, and those that it has posted or read since.
 * @property {string} [ownAnswerId] The last answer that this chat has started.
 * @property {string | null} [firstRevision] The revision of the first load, or `null` if a turn was running.
 * @property {Reading | null} reading The answer that the chat reads or has read last.
 * @property {{ stream: string, seen?: string } | null} abandoned The answer that the SDK's `stop` has left, until the chat shows something else.
 * @property {{ error: Error, revision: string | null } | null} reported The error that the sync has given the chat, for a failed turn or, with `null`, a load.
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
const OTHER_USER = new Error("The route's user is not the user of the client's token.");

/** A chat outlives its sync, as when a component mounts again. @type {WeakMap<SyncedChat, Contents>} */
const contentsOf = new WeakMap();
/** @returns {Contents} */
const noContents = () => ({
  user: null,
  seen: '',
  shownIds: new Set(),
  reading: null,
  abandoned: null,
  reported: null,
  loaded: null,
  toolCallIds: new Set(),
});

export class ChatSync {
  #client;
  #route;
  #unsent;
  #chat;
  #options;
  #contents;
  #loader = new Loader(
    (signal) => this.#load(signal),
    () => this.#isBusy || this.#isTurnRunning,
  );
  #isTurnRunning = false;
  #isClosed = false;
  #session;
  /** The conversation that the chat was last given, as JSON, unless it has read an answer since. @type {string | null} */
  #shown = null;
  /** The result of the call that the chat is about to make to its transport. @type {Answer | Error | null} */
  #handover = null;
  #stopWaiting = () => {};

  /** @param {{ client: Client, route: Route, unsent: Unsent }} transport @param {SyncedChat} chat @param {SyncOptions} options */
  constructor({ client, route, unsent }, chat, options) {
    this.#client = client;
    this.#route = route;
    this.#unsent = unsent;
    this.#chat = chat;
    this.#options = options;
    this.#contents = contentsOf.get(chat) ?? noContents();
    contentsOf.set(chat, this.#contents);
    this.#session = new SessionWatch(client, chat.id, {
      onChange: () => this.#loader.request(),
      onUser: (user) => this.#onLogin(user),
      onSuspend: () => {
        this.#loader.cancel();
        this.#clear();
      },
      onProblem: (problem) => this.#warn(problem),
    });
    this.#session.start();
    if (options.channel) this.#session.watch(options.channel);
    else this.reload();
  }

  get chat() {
    return this.#chat;
  }

  get chatId() {
    return this.#chat.id;
  }

  get tabState() {
    const { user, seen, abandoned } = this.#contents;
    return { user: user ?? this.#client.user, seen: abandoned?.seen ?? seen, abandoned: abandoned?.stream };
  }

  get loadOptions() {
    return { headersMs: this.#isBusy ? BUSY_LOAD_MS_MAX : undefined, previous: this.#contents.loaded };
  }

  get loadedMessages() {
    return this.#contents.loaded?.messages ?? [];
  }

  /** The answer that the chat shows as running. Its turn may have ended. */
  get runningAnswer() {
    return this.#isBusy ? this.#contents.reading?.answer : undefined;
  }

  get #isBusy() {
    return this.#chat.status === 'submitted' || this.#chat.status === 'streaming';
  }

  close() {
    this.#isClosed = true;
    this.#session.close();
    this.#stopWaiting();
    this.#loader.cancel();
  }

  /** Loads once the chat has changed its status, which it does a few microtasks after a request ends. */
  reload() {
    if (!this.#session.isSuspended) this.#loader.restart(0);
  }

  /** Returns the answer that this sync resumes, or throws the error that it reports, if that is why the transport is being called. */
  takeHandover() {
    const handover = this.#handover;
    this.#handover = null;
    if (handover instanceof Error) throw handover;
    return handover;
  }

  /** The messages that the chat has shown, and that `held` lacks. @param {UIMessage[]} held */
  droppedIds(held) {
    const heldIds = new Set(held.map(({ id }) => id));
    return [...this.#contents.shownIds].filter((id) => !heldIds.has(id));
  }

  /** A page that opens between two turns is usually a reload of the one that has started the answer, with newer values. @param {UIMessage | undefined} answer */
  owns(answer) {
    const { ownAnswerId, firstRevision, seen } = this.#contents;
    return answer?.id === ownAnswerId || seen === firstRevision;
  }

  /** @param {Answer} answer */
  reads(answer) {
    return this.#contents.reading?.answer === answer;
  }

  /** The SDK calls its own `stop` before it sends a queued prompt or an edit in place of a running answer. @param {Answer} answer */
  onAbandon(answer) {
    const hasShownAnswer = this.reads(answer) && this.#chat.status === 'streaming';
    this.#contents.abandoned = {
      stream: answer.channel,
      seen: hasShownAnswer ? this.#contents.reading?.revision : undefined,
    };
  }

  /** A chat that waits for a tool in `onToolCall` reads nothing, so it would not notice the end of its answer. @param {Answer[]} stopped */
  async onStop(stopped) {
    const { reading } = this.#contents;
    if (!reading || !stopped.includes(reading.answer) || this.#chat.status !== 'streaming') return;
    reading.isStopped = true;
    // This resolves when the tool has ended. Its result then replaces the saved error in the chat, which the load corrects.
    const stopping = this.#chat.stop().then(() => {
      if (this.#isClosed) return;
      this.#shown = null;
      this.reload();
    });
    // The chat becomes `ready` within this task. That must not happen after the caller has sent its next prompt.
    await Promise.race([
      stopping,
      new Promise((resolve) => {
        setTimeout(resolve);
      }),
    ]);
  }

  /** @param {UIMessage[]} messages */
  onRequest(messages) {
    for (const { id } of messages) this.#contents.shownIds.add(id);
  }

  /** @param {Reading} reading */
  onAnswerStart(reading) {
    this.#follow(reading);
    this.#loader.restart();
  }

  /** The application itself resumes the answer. @param {Answer} answer @param {Conversation} conversation */
  onResume(answer, { messages, user, revision }) {
    if (user) this.#setUser(user);
    if (this.#isBusy) return this.onAnswerStart({ answer });
    this.#setMessages(messages);
    this.onAnswerStart({ answer, revision });
  }

  /** @param {string | undefined} code */
  onRefusal(code) {
    if (code === 'other-user') this.#clear();
    else if (code === 'outdated' || code === 'superseded') this.#shown = null;
  }

  /** @param {Answer} answer @param {UIMessageChunk} chunk */
  onChunk(answer, chunk) {
    if (chunk.type === 'tool-input-available') this.#contents.toolCallIds.add(chunk.toolCallId);
    if (chunk.type !== 'start' || !chunk.messageId || !this.reads(answer)) return;
    this.#contents.shownIds.add(chunk.messageId);
    if (this.#contents.reading?.isOwn) this.#contents.ownAnswerId = chunk.messageId;
  }

  /** @param {Answer} answer @param {boolean} hasReachedEnd */
  onReadEnd(answer, hasReachedEnd) {
    const { reading } = this.#contents;
    if (hasReachedEnd && reading?.answer === answer && reading.revision) this.#contents.seen = reading.revision;
    this.reload();
  }

  /** @param {string} user */
  #onLogin(user) {
    if (user === this.#contents.user) return;
    this.#setUser(user);
    // The route's channel is the previous user's. Its view can report the loss of its data only now, which would suspend the chat for good.
    if (!this.#options.channel) this.#session.unwatch();
    // A load that is in flight may have the previous user's credentials.
    this.reload();
  }

  /** @param {string | null} user */
  #setUser(user) {
    if (this.#contents.user && user !== this.#contents.user) this.#clear();
    this.#contents.user = user;
  }

  /** @param {AbortSignal} signal */
  async #load(signal) {
    try {
      const conversation = await this.#route.load(this.#chat.id, { signal }, this.loadOptions);
      if (signal.aborted) return false;
      // The chat gets a copy, because the SDK and the page can change messages in place.
      this.#onLoad(structuredClone(conversation));
      this.#contents.loaded = conversation;
      return true;
    } catch (error) {
      if (signal.aborted) return false;
      if (Object(error).code === 'no-user') this.#setUser(null);
      // Without an error, a chat that has never loaded would look like an empty conversation.
      if (error !== OTHER_USER && !this.#contents.loaded && !this.#contents.reported) {
        this.#report(error instanceof Error ? error : new Error(String(error)), null);
      }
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
      throw OTHER_USER;
    }
    this.#setUser(user ?? this.#client.user);
    const channel = this.#options.channel ?? conversation.channel;
    if (channel) this.#session.watch(channel);
    else this.#warn('The route names no channel, so pass one to sync.');
    this.#isTurnRunning = stream !== null && this.#route.checksRequests;
    if (!this.#contents.loaded) this.#contents.firstRevision = stream ? null : conversation.revision;
    this.#unsent.forget(conversation.messages);
    if (this.#isBusy) return this.#limitWait(conversation);
    this.#withdrawErrors(conversation);
    if (!stream) this.#showEnded(conversation);
    else if (!this.#unsent.promptsAmong(this.#chat.messages).length) this.#resume(conversation, stream);
    // The SDK would clear the error of an unsent prompt, and put the answer after it. The chat therefore waits until that answer is saved.
    else if (this.#contents.reading?.answer.channel === stream) this.#limitWait(conversation);
    else this.#show(conversation.messages);
  }

  /** A chat has no setter for its error, so it gets one from a resumption that fails. @param {Error} error @param {string | null} revision */
  async #report(error, revision) {
    if (this.#chat.status !== 'ready') return;
    this.#contents.reported = { error, revision };
    this.#handover = error;
    await this.#chat.resumeStream();
    // A turn that has failed earlier must not lock the page at every reload.
    if (revision !== null && this.#chat.error === error) makeReady(this.#chat);
  }

  /** Clears a reported error once the conversation has changed, and a read error once its answer is saved or can be read again. @param {Conversation} conversation */
  #withdrawErrors({ stream, revision, error, isRelayDown }) {
    const { reported, reading } = this.#contents;
    if (reported && reported.revision !== revision) {
      if (this.#chat.error === reported.error) this.#chat.clearError?.();
      this.#contents.reported = null;
    }
    const readError = reading?.answer.error;
    if (readError && (stream ? readError === RELAY_DOWN && !isRelayDown : error === null)) {
      if (this.#chat.error === readError) this.#chat.clearError?.();
      this.#follow(null);
    }
  }

  /** Ends the wait for a stream that has expired, cannot be reached, or was never closed. @param {Conversation} conversation */
  #limitWait({ stream, error, isRelayDown }) {
    const answer = this.#contents.reading?.answer;
    if (answer?.channel === stream) {
      answer.limitWait(isRelayDown ? { error: RELAY_DOWN, ms: RELAY_DOWN_WAIT_MS } : null);
    } else {
      answer?.limitWait({ error: error ? new Error(error) : interruption('The answer has ended.'), ms: ENDED_WAIT_MS });
    }
  }

  /** @param {Conversation} conversation */
  #showEnded({ messages, revision = '', error, failedIds = [] }) {
    const hasShownAll = revision === this.#contents.seen;
    this.#contents.seen = revision;
    this.#contents.abandoned = null;
    // The route removes these with the next request. They must not come back before it.
    const removed = hasShownAll ? removedByPage(messages, failedIds, this.droppedIds(this.#chat.messages)) : [];
    if (this.#show(messages, removed)) this.#offerPendingToolCalls();
    if (error && !hasShownAll) this.#report(new Error(error), revision);
  }

  /** Returns whether the conversation has changed. @param {UIMessage[]} saved @param {UIMessage[]} removed */
  #show(saved, removed = []) {
    // An unchanged conversation must not undo an edit that could not be sent, because `regenerate` retries it.
    const json = JSON.stringify(saved);
    if (json === this.#shown) return false;
    this.#follow(null);
    this.#shown = json;
    // The page may have added responses that it has not sent yet.
    const messages = saved.filter((message) => !removed.includes(message));
    const last = messages.at(-1);
    const responded = withResponses(
      last,
      this.#chat.messages.find(({ id }) => id === last?.id),
    );
    this.#setMessages(
      [
        ...(responded ? [...messages.slice(0, -1), responded] : messages),
        ...this.#unsent.promptsAmong(this.#chat.messages),
      ],
      removed,
    );
    return true;
  }

  /** @param {UIMessage[]} messages @param {UIMessage[]} removed The saved messages that stay dropped. */
  #setMessages(messages, removed = []) {
    this.#contents.shownIds = new Set([...messages, ...removed].map(({ id }) => id));
    this.#chat.messages = messages;
  }

  #offerPendingToolCalls() {
    const { onPendingToolCall } = this.#options;
    const received = this.#contents.toolCallIds;
    const pending = (this.#chat.messages.at(-1)?.parts ?? [])
      .filter(isToolCall)
      .filter((call) => call.state === 'input-available' && !call.providerExecuted);
    this.#contents.toolCallIds = new Set(
      pending.map(({ toolCallId }) => toolCallId).filter((id) => onPendingToolCall || received.has(id)),
    );
    for (const call of pending.filter(({ toolCallId }) => !received.has(toolCallId))) {
      const tool =
        call.type === 'dynamic-tool'
          ? { toolName: call.toolName, dynamic: /** @type {const} */ (true) }
          : { toolName: call.type.slice('tool-'.length) };
      const toolCall = { ...tool, toolCallId: call.toolCallId, input: call.input };
      Promise.resolve({ toolCall })
        .then(onPendingToolCall)
        .catch((error) => this.#warn(error));
    }
  }

  /** @param {Conversation} conversation @param {string} stream */
  #resume(conversation, stream) {
    const { messages, revision } = conversation;
    const { reading } = this.#contents;
    const answer = reading?.answer.channel === stream ? reading.answer : new Answer(this.#client, stream);
    if (this.reads(answer) && reading?.isStopped) return;
    if (answer.isFinished) {
      // The answer is not saved yet, so the chat keeps what it has read. If its job is retried, only the stream says so.
      this.#stopWaiting();
      this.#stopWaiting = answer.onNextAttempt(() => this.reload());
      return;
    }
    this.#follow({ answer, revision });
    this.#limitWait(conversation);
    this.#setMessages(messages);
    this.#handover = answer;
    // `resumeStream` makes the chat busy only later, but the loader must already poll.
    this.#isTurnRunning = true;
    // After a tool result or an approval from a page, the answer extends the last message. `resumeStream` would empty that message first.
    // `sendMessage` keeps it, and posts nothing because of the handover.
    if (messages.at(-1)?.role === 'assistant') this.#chat.sendMessage();
    else this.#chat.resumeStream();
  }

  /** @param {Reading | null} reading */
  #follow(reading) {
    this.#stopWaiting();
    if (this.#contents.reading?.answer !== reading?.answer) this.#contents.reading?.answer.close();
    this.#contents.reading = reading;
    this.#contents.abandoned = null;
    this.#shown = null;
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

  /** @param {unknown} error */
  #warn(error) {
    console.warn(`wrs: cannot sync the chat ${this.#chat.id}:`, error);
  }
}
