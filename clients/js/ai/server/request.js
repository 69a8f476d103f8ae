// Reads and validates what a tab sends.
import { UNSENT_PROMPTS_MAX } from '../unsent.js';
import { Refusal } from './refusal.js';

/** @import { Post } from '../internal.js' */

export const ID_LENGTH_MAX = 200;

const isObject = (/** @type {unknown} */ value) => typeof value === 'object' && value !== null && !Array.isArray(value);

/** @param {unknown} id @returns {id is string} */
export const isId = (id) => typeof id === 'string' && id !== '' && id.length <= ID_LENGTH_MAX;

/** @param {unknown} id */
export function checkId(id) {
  if (isId(id)) return id;
  throw new Refusal('invalid', `An id must have 1 to ${ID_LENGTH_MAX} characters.`);
}

/** @param {Request} request @param {number} bytesMax */
async function readJson(request, bytesMax) {
  const pieces = [];
  let bytes = 0;
  for await (const piece of request.body ?? []) {
    bytes += piece.length;
    if (bytes > bytesMax) throw new Refusal('too-large');
    pieces.push(piece);
  }
  try {
    return JSON.parse(Buffer.concat(pieces).toString()) ?? {};
  } catch {
    throw new Refusal('invalid', 'The body is not JSON.');
  }
}

/** A prompt is saved as it is, so a malformed one would fail every later turn. Only responses are taken from an answer. @param {any} message */
async function isValid(message) {
  if (message?.role === 'assistant') return Array.isArray(message.parts) && message.parts.every(isObject);
  const { safeValidateUIMessages } = await import('ai');
  return message?.role === 'user' && (await safeValidateUIMessages({ messages: [message] })).success;
}

/** @param {unknown} ids @returns {string[] | undefined} */
function checkIds(ids) {
  if (ids === undefined || Array.isArray(ids)) return ids;
  throw new Refusal('invalid', 'A list of ids must be an array.');
}

/** @param {any[]} earlier The messages before the last one. @param {string[] | undefined} unsentIds */
async function readUnsent(earlier, unsentIds = []) {
  if (unsentIds.length > UNSENT_PROMPTS_MAX) {
    throw new Refusal('invalid', `A request can repeat up to ${UNSENT_PROMPTS_MAX} prompts.`);
  }
  const prompts = [...new Set(unsentIds)].map((id) => earlier.find((message) => message?.id === checkId(id)));
  for (const prompt of prompts) {
    if (prompt?.role !== 'user' || !(await isValid(prompt))) {
      throw new Refusal('invalid', 'An unsent prompt must be a valid message of the user.');
    }
  }
  return prompts;
}

/** @param {Request} request @param {number} bytesMax @returns {Promise<Post>} */
export async function readPost(request, bytesMax) {
  const { id, messages, trigger, messageId, wrs, ...body } = await readJson(request, bytesMax);
  const message = Array.isArray(messages) ? messages.at(-1) : undefined;
  if (!(await isValid(message))) {
    throw new Refusal('invalid', 'The last of the messages must be a valid message of the user or the assistant.');
  }
  checkId(message.id);
  const tab = isObject(wrs)
    ? { ...wrs, droppedIds: checkIds(wrs.droppedIds), defaultFields: checkIds(wrs.defaultFields) }
    : {};
  /** @type {any[]} */
  const earlier = messages.slice(0, -1).filter((/** @type {any} */ each) => each?.id !== message.id);
  const answer = earlier.findLast((each) => each?.role === 'assistant');
  const previousAnswer = answer && (await isValid(answer)) ? answer : undefined;
  const unsent = await readUnsent(earlier, checkIds(tab.unsentIds));
  return {
    id: checkId(id),
    message,
    previousAnswer,
    unsent,
    isRegeneration: trigger === 'regenerate-message',
    messageId,
    tab,
    body,
  };
}
