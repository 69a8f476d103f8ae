// Remembers which prompts a route has not saved. They stay in their chat, and are posted again with its next prompt.

/** @import { UIMessage } from 'ai' */

// The oldest prompts are forgotten first, which only matters once a page holds this many that it could not send.
export const UNSENT_PROMPTS_MAX = 100;
// Any other status from 400 to 499 refuses the prompt itself, so that posting it again would fail every later prompt too.
const TEMPORARY_STATUSES = [408, 409, 429];

export class UnsentPrompts {
  /** For each prompt's id, whether it may be posted again. @type {Map<string, boolean>} */
  #mayRepeat = new Map();

  /** @param {string} id */
  add(id) {
    this.#mayRepeat.set(id, true);
    for (const oldId of [...this.#mayRepeat.keys()].slice(0, -UNSENT_PROMPTS_MAX)) this.#mayRepeat.delete(oldId);
  }

  /** @param {string} id @param {number | undefined} status The route's response, if there was one. */
  onFailure(id, status = 0) {
    const isFinal = status >= 400 && status < 500 && !TEMPORARY_STATUSES.includes(status);
    if (this.#mayRepeat.has(id)) this.#mayRepeat.set(id, !isFinal);
  }

  /** These messages are saved, or the conversation has continued without them. @param {UIMessage[]} messages */
  forget(messages) {
    for (const { id } of messages) this.#mayRepeat.delete(id);
  }

  /** @param {UIMessage[]} messages */
  among(messages) {
    return messages.filter(({ id }) => this.#mayRepeat.has(id));
  }

  /** @param {UIMessage[]} messages */
  repeatableAmong(messages) {
    return messages.filter(({ id }) => this.#mayRepeat.get(id));
  }
}
