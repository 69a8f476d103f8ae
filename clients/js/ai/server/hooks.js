// Calls the application's functions that prepare a turn, and checks their results.
import { ID_LENGTH_MAX, isId } from './request.js';

/** @import { UIMessage } from 'ai' */
/** @import { Settings } from './settings.js' */
/** @import { ChatTurnRequest } from './types.js' */

/**
 * Returns the turn's context, or the response with which the application refuses the turn.
 * @param {NonNullable<Settings['beforeTurn']>} beforeTurn @param {ChatTurnRequest} turn @returns {Promise<Response | object>}
 */
export async function askBeforeTurn(beforeTurn, { request, ...fields }) {
  const result = await beforeTurn({ ...structuredClone(fields), request });
  if (result instanceof Response) return result;
  if (result === undefined) return {};
  // `false`, `null`, an error or another library's `Response` is probably meant as a refusal, so it must not start a turn.
  if (Object.prototype.toString.call(result) !== '[object Object]') {
    throw new TypeError('beforeTurn must return a Response, a JSON object, or nothing.');
  }
  // `run` gets the same value from every store.
  return JSON.parse(JSON.stringify(result));
}

/** An answer with the id of a saved message would replace that message. @param {Settings['generateMessageId']} generate @param {UIMessage[]} messages */
export function newMessageId(generate, messages) {
  const id = generate();
  if (!isId(id) || messages.some((message) => message.id === id)) {
    throw new TypeError(`generateMessageId must return a new string of 1 to ${ID_LENGTH_MAX} characters.`);
  }
  return id;
}
