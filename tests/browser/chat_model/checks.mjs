// The invariants that must hold at every save, run and render. They know only the messages, the stream and the error of a saved value.

import { isDeepStrictEqual } from 'node:util';
import { REFUSED_OUTPUTS } from './database.mjs';

const RETRIED_RUNS_MAX = 3;
const SILENCE_MS_MAX = 30_000;

const textOf = (message) => message?.parts.map(({ text }) => text ?? '').join('') ?? '';
const callsOf = (message) => message?.parts.filter(({ toolCallId }) => toolCallId) ?? [];
const isOpen = ({ state }) => !state.startsWith('output-');
const count = (counts, key) => counts.set(key, (counts.get(key) ?? 0) + 1).get(key);

/** Prompts and answers start with the name of their user. */
export const ownersOf = (messages) => [...new Set(messages.flatMap((message) => textOf(message).match(/^(ada|bob)\S+/g) ?? []))];
export const describe = (messages) => messages.map((message) => `${textOf(message)}${callsOf(message).map(({ state }) => `[${state}]`)}`).join(' | ');

export class Checks {
  violations = [];
  /** Whether a fault may have interrupted a turn. */
  mayInterrupt = false;
  /** Whether a fault may have kept a running writer from wrs or from saving. A short outage of the database does not. */
  mayLoseWriter = false;
  /** Whether a backend may have waited for wrs in vain. */
  mayMissRelay = false;
  #log;
  #retries;
  #runs = new Map();
  #approvedRuns = new Map();
  #everSaved = new Set();
  /** The prompts whose last turn has failed, or that were saved without a turn of their own. */
  #failed = new Set();
  /** The chunks that the server has confirmed, by stream. */
  #streamed = new Map();
  #appendedAt = new Map();
  #expired = new Set();
  /** The number of Stop requests in flight, by user, and the streams that they may have reached. */
  #stops = new Map();
  #stopped = new Set();
  /** What each call of a server's tool has returned. */
  #outputs = new Map();
  #values = new Map();

  constructor(log, retries) {
    this.#log = log;
    this.#retries = retries;
  }

  fail(rule, detail) {
    this.#log(`VIOLATION ${rule}`);
    this.violations.push({ rule, detail });
  }

  #expect(isSo, rule, detail) {
    if (!isSo) this.fail(rule, detail);
  }

  onAppend(stream, chunks) {
    this.#streamed.set(stream, [...this.#streamed.get(stream) ?? [], ...chunks]);
    this.#appendedAt.set(stream, performance.now());
  }

  /** `change` is 1 at the start of the request, and -1 at its end. */
  onStop(user, change) {
    this.#stops.set(user, (this.#stops.get(user) ?? 0) + change);
    this.#stopped.add(this.savedOf(user).stream);
  }

  onOutput(toolCallId, output) {
    this.#outputs.set(toolCallId, output);
  }

  /** The agent has found its signal not aborted. A Stop can take a moment to arrive, but a writer can know that it has been silent. */
  onNextStep(user, stream) {
    // Permitted by docs/spec/conversations.md#when-something-fails: after a freeze of under 30 seconds, a process learns of a Stop only
    // from its next request.
    const wasSilent = performance.now() - this.#appendedAt.get(stream) > SILENCE_MS_MAX;
    this.#expect(!wasSilent || this.savedOf(user).stream === stream, 'no-step-after-end', 'an agent has continued after its turn was found dead');
  }

  onResponse(text) {
    // Permitted by docs/spec/conversations.md#when-something-fails: tabs show an error while wrs does not respond.
    this.#expect(this.mayMissRelay || !text.includes('"isRelayDown":true'), 'wrs-is-not-blamed', 'a load has reported that wrs is down');
  }

  onExpiry(stream) {
    this.#expired.add(stream);
  }

  onRun(request, messages) {
    // Permitted by docs/conversations.md#when-something-fails: with `retry`, a turn runs up to three times.
    const runsMax = this.#retries && !callsOf(messages.at(-1)).some(({ state }) => state === 'approval-responded') ? RETRIED_RUNS_MAX : 1;
    this.#expect(count(this.#runs, request) <= (this.mayInterrupt ? runsMax : 1), 'run-once', `request ${request} has run too often`);
  }

  onApprovedTool(toolCallId) {
    this.#expect(count(this.#approvedRuns, toolCallId) === 1, 'response-once', 'an approved tool has run twice');
  }

  onShow({ name, chat }) {
    this.#expect(ownersOf([...chat.messages, ...chat.experimental_queuedMessages ?? []]).length <= 1, 'same-user', `${name} shows two users`);
  }

  onTabError({ name, lastPost }, { status, message }) {
    this.#log(`${name} error: ${message}`);
    const isResponse = lastPost?.trigger === 'submit-message' && lastPost.messages.at(-1)?.role === 'assistant';
    this.#expect(status !== 409 || !isResponse, 'response-once', `${name} shows a lost race as an error`);
    // Permitted by docs/spec/conversations.md#when-something-fails: tabs show an error if a turn has lost its process or wrs.
    this.#expect(this.mayInterrupt || !/interrupted|reached/.test(message), 'alive-is-not-dead', `${name}: ${message}`);
  }

  wasSaved(id) {
    return this.#everSaved.has(id);
  }

  savedOf(user) {
    return this.#values.get(user) ?? { messages: [], stream: null };
  }

  /** The application has added the last message. */
  onNote(user, after) {
    this.#values.set(user, after);
    this.#everSaved.add(after.messages.at(-1).id);
    this.#log(`added for ${user}: ${describe(after.messages)}`);
  }

  onSave(user, after, cause) {
    const before = this.savedOf(user);
    this.#values.set(user, after);
    if (this.#stops.get(user)) this.#stopped.add(after.stream);
    this.#log(`saved ${user} ${after.stream?.slice(-4) ?? 'idle'}: ${describe(after.messages)}`);
    this.#expect(ownersOf(after.messages).every((owner) => owner === user), 'same-user', `a message of another user was saved for ${user}`);
    this.#expect(new Set(after.messages.map(({ id }) => id)).size === after.messages.length, 'prompt-once', 'a message is saved twice');
    this.#expect(!after.messages.slice(0, -1).flatMap(callsOf).some(isOpen), 'calls-are-closed', 'a prompt follows an open call');
    const post = after.stream && !before.stream ? cause.post : undefined;
    const isEdit = post && (post.trigger === 'regenerate-message' || (post.messageId && post.messages.at(-1).role === 'user'));
    for (const old of before.messages) {
      const kept = after.messages.find(({ id }) => id === old.id);
      if (kept && textOf(kept).startsWith(textOf(old))) this.#checkCalls(old, kept);
      // Permitted by docs/conversations.md#guarantees: an edit or the removal of a failed turn removes messages that its tab has shown.
      else this.#expect((isEdit || this.#isRecovery(before, old, cause)) && cause.shown.has(old.id), 'nothing-lost', `"${textOf(old)}" was removed`);
    }
    if (post && !isEdit) this.#checkStart(before.messages.at(-1), post.messages.at(-1));
    this.#trackPrompts(before, after);
    if (before.stream && !after.stream) this.#checkEnd(before.stream, after);
  }

  /** Whether the page has removed `old`, which belongs to the failed turns at the end. */
  #isRecovery({ messages }, old, { held }) {
    const start = messages.slice(0, messages.indexOf(old) + 1).findLastIndex(({ role }) => role === 'user');
    return held && !held.has(old.id) && messages.slice(start).every(({ id, role }) => role !== 'user' || this.#failed.has(id));
  }

  #trackPrompts(before, after) {
    const prompts = after.messages.filter(({ role }) => role === 'user');
    for (const prompt of prompts.slice(0, -1).filter(({ id }) => !before.messages.some((old) => old.id === id))) {
      this.#expect(!this.#everSaved.has(prompt.id), 'prompt-once', `"${textOf(prompt)}" has come back`);
      this.#failed.add(prompt.id);
    }
    if (after.ending?.error) this.#failed.add(prompts.at(-1)?.id);
    else this.#failed.delete(prompts.at(-1)?.id);
    for (const { id } of after.messages) this.#everSaved.add(id);
  }

  #checkCalls(old, kept) {
    callsOf(old).forEach((call, index) => {
      const now = callsOf(kept)[index];
      const hasKeptResult = call.type !== 'tool-locate' || isOpen(call) || isDeepStrictEqual(call, now);
      const hasKeptApproval = call.approval?.approved === undefined || call.approval.approved === now?.approval?.approved;
      this.#expect(now && hasKeptResult && hasKeptApproval && (isOpen(call) || !isOpen(now)), 'response-once', `the response to ${call.type} has changed`);
    });
  }

  #checkStart(last, posted) {
    if (posted.role === 'user') this.#expect(!this.#everSaved.has(posted.id), 'prompt-once', `"${textOf(posted)}" has started a second turn`);
    else this.#expect(last.id === posted.id && textOf(last) === textOf(posted), 'response-once', 'an outdated response has started a turn');
  }

  #checkEnd(stream, { messages, ending }) {
    const last = messages.at(-1);
    // Permitted by docs/spec/conversations.md#when-something-fails: another request saves the partial answer from the stream, so it is lost
    // with that stream.
    const chunks = this.#expired.has(stream) ? [] : this.#streamed.get(stream) ?? [];
    const hasCall = ({ toolCallId }) => !toolCallId || callsOf(last).some((call) => call.toolCallId === toolCallId);
    const text = chunks.map(({ delta }) => delta ?? '').join('');
    this.#expect(!text || (last.role === 'assistant' && textOf(last).includes(text) && chunks.every(hasCall)), 'partial-is-kept', `"${text}" was not saved`);
    const waitsForPage = ({ type, state }) => type === 'tool-locate' || state === 'approval-requested';
    this.#expect(callsOf(last).filter(isOpen).every(waitsForPage), 'calls-are-closed', "a server's tool is open after its turn");
    // Permitted by docs/conversations.md#guarantees: after Stop or an interruption, a call without a result becomes an error.
    if (this.mayLoseWriter || this.#stopped.has(stream)) return;
    for (const call of callsOf(last).filter(({ toolCallId }) => chunks.some((chunk) => chunk.toolCallId === toolCallId))) this.#checkWhole(call, ending?.error);
  }

  /** A writer that nothing has interrupted saves all that the database takes, and reports the rest. */
  #checkWhole(call, error) {
    const output = this.#outputs.get(call.toolCallId);
    // Permitted by docs/spec/conversations.md#when-the-store-fails: refused values are reduced, and refused characters are replaced.
    if (output === REFUSED_OUTPUTS.large || output === REFUSED_OUTPUTS.nested) {
      this.#expect(/not be saved/.test(call.errorText) && /not be saved/.test(error), 'whole-is-saved', 'a reduced answer does not say so');
    } else if (output) {
      this.#expect(call.output === output.toWellFormed().replace('\0', '\ufffd'), 'whole-is-saved', `the output of ${call.type} is lost`);
    } else if (call.approval?.approved === false) {
      this.#expect(!error, 'whole-is-saved', 'a failed save has denied an approval');
    }
  }
}
