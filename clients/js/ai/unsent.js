// Remembers which prompts a route has not saved. They stay in their chat, and are posted again with its next prompt.

/** @import { UIMessage } from 'ai' */

// The oldest prompts are forgotten first, which only matters once a page holds this many that it could not send.
export const UNSENT_PROMPTS_MAX = 100;
// Any other status from 400 to 499 refuses what was posted, so posting that again would fail every later prompt too.
const TEMPORARY_STATUSES = [408, 409, 429];

export class Unsent {
  /** For each prompt's id, whether it may be posted again. @type {Map<string, boolean>} */
  #prompts = new Map();
  /** The answer whose responses were in the last request, if that was too large. @type {string | undefined} */
  #oversizedAnswerId;

  /** @param {UIMessage} prompt */
  add({ id }) {
    this.#prompts.set(id, true);
    for (const oldId of [...this.#prompts.keys()].slice(0, -UNSENT_PROMPTS_MAX)) this.#prompts.delete(oldId);
  }

  /** A prompt settles the prompts before it too. @param {UIMessage[]} messages The request's conversation. */
  onSuccess(messages) {
    this.#oversizedAnswerId = undefined;
    if (messages.at(-1)?.role === 'user') this.forget(messages);
  }

  /** @param {UIMessage[]} messages The request's conversation. @param {number} status Zero if there was no response. */
  onFailure(messages, status = 0) {
    if (status < 400 || status >= 500 || TEMPORARY_STATUSES.includes(status)) return;
    if (status === 413) this.#oversizedAnswerId = messages.findLast(({ role }) => role === 'assistant')?.id;
    // Without a user, a prompt must not outlast the next load, which can be another user's.
    if (status === 401) this.forget(messages);
    for (const { id } of this.promptsAmong(messages)) this.#prompts.set(id, false);
  }

  /** @param {UIMessage[]} messages */
  forget(messages) {
    for (const { id } of messages) this.#prompts.delete(id);
  }

  /** @param {UIMessage[]} messages */
  promptsAmong(messages) {
    return messages.filter(({ id }) => this.#prompts.has(id));
  }

  /** Whether a later prompt may bring this prompt, or the responses in this answer. @param {UIMessage} message */
  mayRepeat({ id, role }) {
    return role === 'assistant' ? id !== this.#oversizedAnswerId : this.#prompts.get(id) === true;
  }
}
