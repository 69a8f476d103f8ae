// What one request or task does with a conversation.
//
// A turn is saved, claimed by one writer, and ended. Its writer saves the answer and then closes the stream. Anyone else closes the stream
// first, which stops the writer, and then saves what the stream holds. A later request completes what a crash has left half done.
import { channelPath, warn } from '../../backend/http.js';
import { randomId } from '../../backend/random-id.js';
import { segment } from '../../src/segments.js';
import { CHANGE_NAME } from '../notification.js';
import { compareDigest } from './digest.js';
import { askBeforeTurn, newMessageId } from './hooks.js';
import { closeAs, expireSoon, healthOf, rebuild } from './inspect.js';
import { Refusal } from './refusal.js';
import { Row } from './row.js';
import { saveAnswer } from './save-answer.js';
import {
  INTERRUPTED,
  STOPPED,
  accept,
  bodyOf,
  endTurn,
  failedIdsOf,
  hasShownAll,
  isContinuation,
  mayRetry,
  saveRebuilt,
  startTurn,
  stopBetweenTurns,
  visibleMessagesOf,
  waitsForPage,
} from './state.js';
import { Writer } from './writer.js';

/** @import { Ending, LoadDetails, Post, State, Turn } from '../internal.js' */
/** @import { Background } from './background.js' */
/** @import { Settings } from './settings.js' */
/** @typedef {State & { stream: string, turn: Turn }} Running */

// How long a response waits for wrs if it can do without it, and if it cannot.
const OPTIONAL_MS_MAX = 2_000;
const REQUIRED_MS_MAX = 10_000;
const NAME_LENGTH_MAX = 200;

/** @param {State | null} state @returns {state is Running} */
const isRunning = (state) => Boolean(state?.turn);

export class Conversation {
  #settings;
  #background;
  #user;
  #id;
  #channel;
  #row;

  /** @param {Settings} settings @param {Background} background @param {string} user @param {string} id */
  constructor(settings, background, user, id) {
    this.#settings = settings;
    this.#background = background;
    this.#user = user;
    this.#id = id;
    this.#channel = `${settings.namespaces.conversations}:${segment(user)}`;
    this.#row = new Row(settings.store, user, id, ({ stream }, after) => {
      background.add(`notify ${this.#channel}`, settings.relay.publish(this.#channel, id, { name: CHANGE_NAME }));
      // A tab runs tools and continues an agent only when it reads the stream, and it may be offline now.
      if (stream && stream !== after.stream && !waitsForPage(after)) {
        background.add(`shorten the timeout of ${stream}`, expireSoon(settings.relay, stream));
      }
    });
  }

  /** @param {string | null} tabDigest Describes the messages that the tab has from its last load. */
  async load(tabDigest) {
    const { state, isChecked } = await this.#loadChecked(OPTIONAL_MS_MAX);
    const { stream, revision, ending } = state;
    const messages = visibleMessagesOf(state);
    const { kept, digest } = compareDigest(messages, tabDigest);
    const isRelayDown = !isChecked && !this.#row.hasStartedUpdate;
    /** @type {LoadDetails} */
    const wrs = {
      user: this.#user,
      channel: this.#channel,
      revision,
      error: ending?.error ?? null,
      failedIds: failedIdsOf(state),
      isRelayDown,
      kept,
      digest,
    };
    return { messages: messages.slice(kept), stream, wrs };
  }

  /** Saves a tab's message, and starts its turn. Returns a `Response` if the application refuses that. @param {Post} post @param {Request} request */
  async start(post, request) {
    await this.#checkStreamName();
    const { state: checked, isChecked } = await this.#loadChecked(REQUIRED_MS_MAX);
    if (!isChecked) throw new Refusal('unavailable');
    const replacesTurn = isRunning(checked) && checked.stream === post.tab.abandoned && !isContinuation(post);
    const loaded = replacesTurn ? await this.#stopTurn(checked) : checked;
    const body = bodyOf(loaded, post);
    const context = await this.#askApplication(loaded, { ...post, body }, request);
    if (context instanceof Response) return context;
    let isTabCurrent = false;
    const started = /** @type {Running} */ (
      await this.#row.update((state) => {
        isTabCurrent = hasShownAll(state, post);
        return this.#checkSize(this.#withTurn(accept(state, post), { body, context }));
      })
    );
    await this.#dispatch(started);
    return { stream: started.stream, wrs: { revision: isTabCurrent ? started.revision : undefined } };
  }

  /** @param {boolean} isTabBusy A tab stays busy after a turn while one of its tools runs, and may then start the next turn. */
  async stop(isTabBusy) {
    const { ending } = await this.#stopTurn(await this.#row.load());
    if (!isTabBusy || ending?.isComplete === false || (await this.#row.update(stopBetweenTurns))) return;
    // Another tab may have been faster with the next turn.
    const state = await this.#row.load();
    if (state.messages.at(-1)?.role === 'assistant') await this.#stopTurn(state);
  }

  /** Runs a turn, unless it has ended or has had a writer. @param {string} turnId @param {AbortSignal} [cancelled] */
  async run(turnId, cancelled) {
    const claimId = randomId(16);
    const claimed = await this.#updateUnclaimed(turnId, (state) => ({
      ...state,
      turn: { ...state.turn, isClaimed: true, claimId, since: Date.now() },
    }));
    if (isRunning(claimed)) {
      const { body, context = {}, messageId } = claimed.turn;
      const input = { messages: claimed.messages, user: this.#user, id: this.#id, body, context };
      return new Writer(this.#settings, this.#row, claimed.stream, input, messageId).write(cancelled);
    }
    const state = await this.#row.load();
    if (isRunning(state) && state.turn.id === turnId) await this.#check(state, { hasLostLease: true });
  }

  /** Ends the turn of `loaded`, if it has one, and returns the state after that. @param {State} loaded */
  async #stopTurn(loaded) {
    let state = loaded;
    // The turn can be claimed or retried meanwhile. Both happen a limited number of times.
    while (isRunning(state) && state.turn.firstId === loaded.turn?.firstId) {
      await this.#require(`stop ${state.stream}`, this.#end(state, STOPPED));
      state = await this.#row.load();
    }
    return state;
  }

  /** Returns the turn's context, or the application's refusal. @param {State} state @param {Post} post @param {Request} request */
  async #askApplication(state, post, request) {
    const { beforeTurn } = this.#settings;
    if (!beforeTurn) return {};
    // The route's own refusals come first, so that a repeated or outdated request does not count towards the application's quota.
    const { messages } = this.#checkSize(accept(state, post));
    const saved = new Set(state.messages);
    const prompts = messages.filter((message) => message.role === 'user' && !saved.has(message));
    return askBeforeTurn(beforeTurn, { request, user: this.#user, id: this.#id, messages, prompts, body: post.body });
  }

  /** @param {State} state */
  #checkSize(state) {
    if (Buffer.byteLength(JSON.stringify(state)) > this.#settings.maxBytes) throw new Refusal('too-large');
    return state;
  }

  /** Throws if wrs would refuse the user's streams. Otherwise the prompt would be saved, and its answer lost. */
  async #checkStreamName() {
    const stream = this.#streamOf(randomId(16));
    if (stream.length > NAME_LENGTH_MAX) throw new RangeError('The user is too long for the name of a stream.');
    if (!stream.includes('!')) return;
    // Only wrs knows whether its setting `escapes` is on. Other errors are left to the writer, as for any user.
    const refusal = this.#settings.relay.request('GET', channelPath(stream)).then(
      () => null,
      (error) => (error.code === 'bad-name' ? error : null),
    );
    await this.#require(`check the name ${stream}`, refusal);
    if (await refusal) throw await refusal;
  }

  /** @param {string} turnId */
  #streamOf(turnId) {
    return `${this.#settings.namespaces.stream}:${segment(this.#user)}:${turnId}`;
  }

  /** @param {State} state @param {Pick<Turn, 'body'> & Partial<Turn>} previous The turn to retry, or the body and context of a new one. */
  #withTurn(state, { body, context, firstId, attempt = 0 }) {
    const id = randomId(16);
    const messageId = newMessageId(this.#settings.generateMessageId, state.messages);
    const turn = {
      id,
      firstId: firstId ?? id,
      attempt: attempt + 1,
      body,
      context: context ?? {},
      messageId,
      since: Date.now(),
      isClaimed: false,
    };
    return startTurn(state, this.#streamOf(id), turn);
  }

  /** @param {string} turnId @param {(state: Running) => State} change */
  #updateUnclaimed(turnId, change) {
    return this.#row.update((state) =>
      isRunning(state) && state.turn.id === turnId && !state.turn.isClaimed ? change(state) : null,
    );
  }

  /** @param {string} purpose @param {Promise<unknown>} work */
  async #require(purpose, work) {
    if (!(await this.#background.within(REQUIRED_MS_MAX, purpose, work))) throw new Refusal('unavailable');
  }

  /** @param {Running} state */
  async #dispatch(state) {
    const { queue } = this.#settings;
    if (queue) await this.#background.within(OPTIONAL_MS_MAX, `add a task to ${queue}`, this.#enqueue(state, queue));
    else this.#background.add(`write ${state.stream}`, this.run(state.turn.id));
  }

  /** @param {Running} started @param {string} queue */
  async #enqueue(started, queue) {
    const { cursor } = await this.#settings.relay
      .publish(queue, { user: this.#user, id: this.#id, turn: started.turn.id })
      .catch(async (error) => {
        await this.#end(started, INTERRUPTED);
        throw error;
      });
    if (!cursor) throw new Error(`${queue} is not a work queue.`);
    await this.#updateUnclaimed(started.turn.id, (state) => ({
      ...state,
      turn: { ...state.turn, task: { queue, cursor } },
    }));
  }

  /** Loads the conversation, after ending its turn if no writer will. @param {number} ms */
  async #loadChecked(ms) {
    const before = await this.#row.load();
    if (!isRunning(before)) return { state: before, isChecked: true };
    const check = this.#check(before);
    const isChecked = await this.#background.within(ms, `check ${before.stream}`, check);
    const state = isChecked && (await check) === 'alive' ? before : await this.#row.load();
    return { state, isChecked: isChecked || !state.turn };
  }

  /** @param {Running} state */
  async #check(state, { hasLostLease = false } = {}) {
    const health = state.isStopped ? 'closed' : await healthOf(this.#settings.relay, state.stream, state.turn);
    if (health === 'closed') {
      await this.#end(state, STOPPED);
    } else if (health === 'dead' || hasLostLease) {
      warn(`The answer in ${state.stream} has no writer.`);
      await (this.#settings.retry && mayRetry(state) ? this.#retry(state) : this.#end(state, INTERRUPTED));
    }
    return health;
  }

  /** @param {Running} dead */
  async #retry({ stream, turn }) {
    const next = await this.#row.update((state) =>
      state.stream === stream && state.turn?.isClaimed === turn.isClaimed ? this.#withTurn(state, turn) : null,
    );
    if (!isRunning(next)) return;
    this.#background.add(`close ${stream}`, closeAs(this.#settings.relay, stream, STOPPED));
    await this.#dispatch(next);
  }

  /** Ends a turn without its writer. A turn that was claimed after this state was loaded continues. @param {Running} state @param {Ending} wanted */
  async #end({ stream, turn, messages }, wanted) {
    const { relay } = this.#settings;
    if (turn.isClaimed) {
      await closeAs(relay, stream, wanted);
      const { answer, ending } = await rebuild(relay, stream, messages);
      await saveAnswer(this.#row, saveRebuilt, { stream, answer, ending });
    } else if (await this.#updateUnclaimed(turn.id, (state) => endTurn(state, undefined, wanted))) {
      this.#background.add(`close ${stream}`, closeAs(relay, stream, wanted));
    }
  }
}
