// Makes smaller versions of an answer that the store refuses. What an earlier turn has saved of the same message is always kept.
import { isDeepStrictEqual } from 'node:util';
import { isOpen, isToolCall } from '../tool-calls.js';

/** @import { UIMessage } from 'ai' */
/** @import { ToolCall } from '../tool-calls.js' */
/** @typedef {UIMessage['parts'][number]} Part */
/** @typedef {{ textLength: number, valueLength: number }} Limits The longest text, and the longest JSON of any other value. */

/** The versions to try, in order. `null` stands for no answer at all. @type {(Limits | null)[]} */
export const REDUCTIONS = [{ textLength: Infinity, valueLength: 10_000 }, { textLength: 1000, valueLength: 0 }, null];

const RESULT_NOT_SAVED = 'The tool has run, but its result could not be saved.';
const CALL_IDENTITY = ['type', 'toolCallId', 'toolName', 'state', 'approval', 'providerExecuted', 'preliminary'];
const HALF_A_PAIR = /[\ud800-\udbff]$/;

/** @param {unknown} value @param {unknown} saved @param {Limits} limits */
const mayKeep = (value, saved, { valueLength }) =>
  isDeepStrictEqual(value, saved) || JSON.stringify(value).length <= valueLength;

/** The call itself stays, so that the model does not repeat it. @param {ToolCall} call @param {Part | undefined} saved @param {Limits} limits */
function reduceCall(call, saved, limits) {
  const kept = Object.fromEntries(
    Object.entries(call).filter(
      ([name, value]) => CALL_IDENTITY.includes(name) || mayKeep(value, Object(saved)[name], limits),
    ),
  );
  const lacksResult = !isOpen(call) && ['output', 'errorText'].some((name) => name in call && !(name in kept));
  return /** @type {ToolCall} */ ({
    input: {},
    ...kept,
    ...(lacksResult && { state: 'output-error', errorText: RESULT_NOT_SAVED }),
  });
}

/** @param {Part} part @param {Part | undefined} saved @param {Limits} limits @returns {Part[]} */
function reducePart(part, saved, limits) {
  if (part.type === 'step-start' || mayKeep(part, saved, limits)) return [part];
  if (isToolCall(part)) return [reduceCall(part, saved, limits)];
  if (saved) return [saved];
  if (part.type !== 'text' || !part.text) return [];
  return [
    {
      type: 'text',
      state: 'done',
      text:
        part.text.length > limits.textLength
          ? `${part.text.slice(0, limits.textLength).replace(HALF_A_PAIR, '')}…`
          : part.text,
    },
  ];
}

/** @param {UIMessage | undefined} answer @param {UIMessage[]} messages The saved conversation. @param {Limits | null} limits @returns {UIMessage | undefined} */
export function reduce(answer, messages, limits) {
  if (!answer || !limits) return undefined;
  const saved = messages.find(({ id }) => id === answer.id);
  const parts = answer.parts.flatMap((part, index) => reducePart(part, saved?.parts[index], limits));
  // Providers refuse an answer without content as input.
  if (parts.every(({ type }) => type === 'step-start')) return undefined;
  const { metadata, ...rest } = answer;
  const keptMetadata =
    metadata === undefined || mayKeep(metadata, saved?.metadata, limits) ? metadata : saved?.metadata;
  return { ...rest, parts, ...(keptMetadata !== undefined && { metadata: keptMetadata }) };
}
