// The rules for changing a saved conversation. These functions do no I/O, so they can run again after a conflicting save.
import { isDeepStrictEqual } from 'node:util';
import { removedByPage } from '../failed-turns.js';
import { hasSameProgress, isOpen, isToolCall, withResponses } from '../tool-calls.js';
import { closeParts } from './message.js';
import { Refusal } from './refusal.js';

/** @import { UIMessage } from 'ai' */
/** @import { Ending, Post, State, Turn } from '../internal.js' */

const ATTEMPTS_MAX = 3;
const REBUILT_MAX = 8;
const REMOVED_IDS_MAX = 100;
const FAILED_IDS_MAX = 200;

export const COMPLETE = { isComplete: true, error: null };
export const STOPPED = { isComplete: false, error: null };
export const failure = (error = 'The answer has failed.') => ({ isComplete: false, error });
export const INTERRUPTED = failure('The answer was interrupted.');

/** Completes a stored value. A row of version 0.5 has only `messages` and `stream`. @param {Partial<State>} value @returns {State} */
export function toState(value = {}) {
  const { messages = [], stream = null } = value;
  const last = messages.at(-1);
  const turn = stream
    ? { id: stream, firstId: stream, attempt: ATTEMPTS_MAX, body: {}, since: 0, isClaimed: true }
    : null;
  return {
    revision: last ? `${last.id}/${last.parts.length}` : '',
    turn,
    ending: null,
    rebuilt: [],
    removedIds: [],
    failedIds: [],
    lastBody: {},
    ...value,
    messages,
    stream,
  };
}

/** A system message in the row is for `run` alone. @param {State} state */
export const visibleMessagesOf = ({ messages }) => messages.filter(({ role }) => role !== 'system');

/** @param {UIMessage[]} messages */
const lastPromptOf = (messages) => messages.findLast(({ role }) => role === 'user');

/** The prompts whose last turn has failed, and the answers of those turns. @param {State} state */
export function failedIdsOf({ messages, failedIds, ending }) {
  const lastIds = ending?.messageIds ?? [lastPromptOf(messages)?.id];
  return messages.map(({ id }) => id).filter((id) => (lastIds.includes(id) ? ending?.error : failedIds.includes(id)));
}

/** Whether the request continues an answer. @param {Post} post */
export const isContinuation = ({ message, isRegeneration }) => message.role === 'assistant' && !isRegeneration;

/** Only the tab that has started an answer knows its body, and any tab can continue it. @param {State} state @param {Post} post */
export function bodyOf({ turn, lastBody }, post) {
  if (!isContinuation(post)) return post.body;
  const defaults = new Set(post.tab.defaultFields);
  const overrides = Object.entries(post.body).filter(([name]) => !defaults.has(name));
  return { ...post.body, ...(turn?.body ?? lastBody), ...Object.fromEntries(overrides) };
}

/** @param {string} revision */
const afterStop = (revision) => `${revision}/stopped`;

/** A Stop between turns adds no message, so a tab need not have seen it. @param {State} state @param {Post} post */
export function hasShownAll({ revision }, { tab }) {
  return tab.seen !== undefined && (tab.seen === revision || afterStop(tab.seen) === revision);
}

/** Returns the conversation with a tab's message, ready for a turn. Throws a `Refusal` otherwise. @param {State} state @param {Post} post @returns {State} */
export function accept(state, post) {
  const remaining = withoutRemovedTurns(state, post);
  const next = isContinuation(post) ? acceptResponse(remaining, post) : acceptPrompt(remaining, post);
  const unsentIds = newUnsentOf(state, post).map(({ id }) => id);
  return { ...next, failedIds: [...failedIdsOf(state), ...unsentIds].slice(-FAILED_IDS_MAX), lastBody: {} };
}

/** @param {State} state @param {Post} post @returns {State} */
function withoutRemovedTurns(state, post) {
  const removed = hasShownAll(state, post)
    ? removedByPage(visibleMessagesOf(state), failedIdsOf(state), post.tab.droppedIds ?? [])
    : [];
  if (!removed.length) return state;
  // A late writer must not bring a removed answer back.
  const affectedIds = state.messages.slice(Math.max(0, state.messages.indexOf(removed[0]) - 1)).map(({ id }) => id);
  return {
    ...state,
    messages: state.messages.filter((message) => !removed.includes(message)),
    rebuilt: state.rebuilt.filter(({ lastId }) => !affectedIds.some((id) => id === lastId)),
    removedIds: [...state.removedIds, ...removed.filter(({ role }) => role === 'user').map(({ id }) => id)].slice(
      -REMOVED_IDS_MAX,
    ),
  };
}

/** A request can fail after its prompt was saved. @param {State} state @param {Post} post */
function newUnsentOf({ messages, removedIds }, { unsent }) {
  return unsent.filter(({ id }) => !removedIds.includes(id) && !messages.some((message) => message.id === id));
}

/** Adds the results and denials that the page has not sent. An approved tool would not run before a prompt. @param {UIMessage[]} messages @param {Post} post */
function withUnsentResponses(messages, { previousAnswer }) {
  const responded = withResponses(messages.at(-1), previousAnswer, { mayApprove: false });
  return responded ? [...messages.slice(0, -1), responded] : messages;
}

/** @param {State} state @param {Post} post @returns {State} */
function acceptPrompt(state, post) {
  const { message, messageId, isRegeneration } = post;
  const editedId =
    !isRegeneration && state.messages.some(({ id, role }) => id === messageId && role === 'user')
      ? messageId
      : message.id;
  const index = state.messages.findIndex(({ id }) => id === editedId);
  const wasRemoved = state.removedIds.includes(message.id);
  const isEdit = isRegeneration || messageId === editedId;
  if (!isEdit && (index >= 0 || wasRemoved)) throw new Refusal('superseded');
  if (state.turn) throw new Refusal('running');
  if (index >= 0) return acceptEdit(state, post, index);
  if (message.role !== 'user' || (wasRemoved && isOutdated(state, post))) throw new Refusal('outdated');
  return {
    ...state,
    messages: [...withUnsentResponses(state.messages, post).map(closeParts), ...newUnsentOf(state, post), message],
  };
}

/** A chat without `sync` cannot say what it has seen, and is trusted. @param {State} state @param {Post} post */
function isOutdated(state, post) {
  return post.tab.seen !== undefined && !hasShownAll(state, post);
}

/** @param {State} state @param {Post} post @param {number} index @returns {State} */
function acceptEdit(state, post, index) {
  const replaced = state.messages.slice(index);
  const losesNothing = isDeepStrictEqual(replaced, [post.message]);
  // The revision stays when the application adds a message.
  const dropped = post.tab.droppedIds && new Set(post.tab.droppedIds);
  const losesUnseen = dropped && replaced.slice(1).some(({ id, role }) => role !== 'system' && !dropped.has(id));
  if (losesUnseen || (isOutdated(state, post) && !losesNothing)) throw new Refusal('outdated');
  const message = post.message.role === 'user' && replaced[0].role === 'user' ? post.message : replaced[0];
  const kept = state.messages.slice(0, index);
  const removedIds = replaced.filter(({ id, role }) => role === 'user' && id !== message.id).map(({ id }) => id);
  return {
    ...state,
    messages: [...kept, message].map(closeParts),
    rebuilt: state.rebuilt.filter(({ lastId }) => message.role === 'user' && kept.some(({ id }) => id === lastId)),
    removedIds: [...state.removedIds, ...removedIds].slice(-REMOVED_IDS_MAX),
  };
}

/** @param {State} state @param {Post} post @returns {State} */
function acceptResponse(state, post) {
  const last = state.messages.at(-1);
  const message = withResponses(last, post.message) ?? (mayContinue(state, post) ? last : null);
  if (state.turn || !message) throw new Refusal('superseded');
  // The message now belongs to the new turn, so its earlier writers may no longer change it.
  const rebuilt = state.rebuilt.filter(({ lastId }) => !state.messages.slice(-2).some(({ id }) => id === lastId));
  return { ...state, messages: [...state.messages.slice(0, -1), message], rebuilt };
}

/** A tab can ask for the next step without a response, as `sendAutomaticallyWhen` does after a tool on the server. @param {State} state @param {Post} post */
function mayContinue(state, post) {
  const last = state.messages.at(-1);
  if (!hasSameProgress(last, post.message) || last?.parts.filter(isToolCall).some(isOpen)) return false;
  // After an incomplete turn, only `seen` tells this request from a repetition of the one that started that turn.
  return state.ending?.isComplete !== false || post.tab.seen === state.revision;
}

/** @param {State} state @param {string} stream @param {Turn} turn @returns {State} */
export function startTurn(state, stream, turn) {
  return { ...state, stream, turn, revision: turn.id, ending: null, ...(state.isStopped && { isStopped: false }) };
}

/** An approval is for one run of its tool. A task that was cancelled or is a dead letter must stay so. @param {State} state */
export function mayRetry({ turn, messages }) {
  const hasApproval = messages
    .at(-1)
    ?.parts.filter(isToolCall)
    .some(({ state }) => state === 'approval-responded');
  return turn !== null && turn.attempt < ATTEMPTS_MAX && !hasApproval && (turn.isClaimed || !turn.task);
}

/** @param {State} state @param {UIMessage | undefined} answer @param {Ending} ending @returns {State} */
export function endTurn(state, answer, ending) {
  const messages = answer ? [...state.messages.filter(({ id }) => id !== answer.id), answer] : state.messages;
  // A continuation that ends without a writer still has its answer as the last message.
  const messageIds = [...new Set([lastPromptOf(messages), messages.at(-1)].flatMap((message) => message?.id ?? []))];
  const saved = ending.isComplete ? messages : messages.map(closeParts);
  return {
    ...state,
    messages: saved,
    stream: null,
    turn: null,
    ending: { ...ending, messageIds },
    lastBody: state.turn?.body ?? {},
  };
}

/** Whether the last turn has ended with tool calls, so that a page may run them or ask for the next step. @param {State} state */
export function waitsForPage({ messages, turn, ending }) {
  const parts = messages.at(-1)?.parts ?? [];
  const lastStep = parts.findLastIndex(({ type }) => type === 'step-start');
  return (
    !turn &&
    ending?.isComplete !== false &&
    parts.some((part, index) => {
      // The model reads the result of a provider's tool within the same step.
      if (!isToolCall(part) || (part.providerExecuted && !isOpen(part))) return false;
      return index > lastStep || part.state === 'input-available';
    })
  );
}

/** Stops an agent that waits for a page, so that no tab continues it by itself. @param {State} state @returns {State | null} */
export function stopBetweenTurns(state) {
  if (!waitsForPage(state)) return null;
  return { ...state, messages: state.messages.map(closeParts), ending: STOPPED, revision: afterStop(state.revision) };
}

/** Ends a turn with the answer from its stream. @param {State} state @param {string} stream @param {UIMessage | undefined} answer @param {Ending} ending */
export function saveRebuilt(state, stream, answer, ending) {
  if (state.stream !== stream) return null;
  return {
    ...endTurn(state, answer, ending),
    rebuilt: [...state.rebuilt, { stream, lastId: state.messages.at(-1)?.id }].slice(-REBUILT_MAX),
  };
}

/**
 * Ends a turn with its writer's answer. A writer that is late replaces only the rebuilt answer, which can lack large and unsent chunks.
 * @param {State} state @param {string} stream @param {UIMessage | undefined} answer @param {Ending} ending @returns {State | null}
 */
export function saveWritten(state, stream, answer, ending) {
  if (state.stream === stream) return endTurn(state, answer, ending);
  const entry = state.rebuilt.find((each) => each.stream === stream);
  if (!entry || !answer) return null;
  const closed = closeParts(answer);
  const saved = state.messages.find(({ id }) => id === answer.id);
  if (saved) {
    return isDeepStrictEqual(saved, closed)
      ? null
      : { ...state, messages: state.messages.map((each) => (each === saved ? closed : each)) };
  }
  const ownIds = state.ending?.messageIds;
  const lastEnding =
    state.ending && ownIds?.some((id) => id === entry.lastId)
      ? { ...state.ending, messageIds: [...ownIds, answer.id] }
      : state.ending;
  // No tab may have shown this message, so all are outdated now.
  return {
    ...state,
    ending: lastEnding,
    messages: state.messages.flatMap((each) => (each.id === entry.lastId ? [each, closed] : each)),
    revision: `${answer.id}/late`,
  };
}
