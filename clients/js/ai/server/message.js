// Builds the message of an answer from its chunks, and closes what an unfinished answer has left open.
import { endOfIteration } from '../../backend/clock.js';
import { warn } from '../../backend/http.js';
import { joinDeltas } from '../chunks.js';
import { isOpen, isToolCall } from '../tool-calls.js';

/** @import { UIMessage, UIMessageChunk } from 'ai' */
/** @import { ToolCall } from '../tool-calls.js' */
/** @typedef {Extract<UIMessageChunk, { data: unknown }>} DataChunk */

// The process serves its other requests after this many chunks of an answer that it builds.
const CHUNKS_PER_STEP = 32;
const NO_RESULT = 'The tool call was interrupted and has no result. The tool may have run.';
const NOT_APPROVED = 'The user has not approved this call.';

export class Draft {
  /** @type {UIMessageChunk[]} */
  #chunks = [];
  /** The first chunk of each data part that has an id. @type {Map<string, DataChunk>} */
  #dataChunks = new Map();
  #continued;

  /** @param {UIMessage[]} messages The turn's input. */
  constructor(messages) {
    const last = messages.at(-1);
    this.#continued = last?.role === 'assistant' ? last : undefined;
  }

  /** The id of the saved answer that this one continues. */
  get continuedId() {
    return this.#continued?.id;
  }

  /** @param {UIMessageChunk} chunk */
  add(chunk) {
    // The stream in a row of version 0.5 can start another message instead of continuing the last one.
    if (chunk.type === 'start' && chunk.messageId && chunk.messageId !== this.continuedId) this.#continued = undefined;
    if (/** @type {string} */ (chunk.type) === 'reset-step') this.#dataChunks.clear();
    if ('data' in chunk && (chunk.transient || this.#replaceData(chunk))) return;
    const last = this.#chunks.at(-1);
    const joined = last && joinDeltas(last, chunk);
    if (joined) this.#chunks.pop();
    this.#chunks.push(joined ?? chunk);
  }

  /** Returns `undefined` for an answer without content, which providers refuse as input. */
  async toMessage() {
    const message = await build(this.#continued, this.#chunks);
    if (!message?.parts.some((part) => part.type !== 'step-start' && !isEmptyText(part))) return undefined;
    removeUndefined(message);
    return message;
  }

  /** Returns whether `chunk` has updated an earlier one. A document that is sent with each token is thus kept once. @param {DataChunk} chunk */
  #replaceData(chunk) {
    if (typeof chunk.id !== 'string') return false;
    const key = JSON.stringify([chunk.type, chunk.id]);
    const earlier = this.#dataChunks.get(key);
    if (earlier) earlier.data = chunk.data;
    else this.#dataChunks.set(key, chunk);
    return Boolean(earlier);
  }
}

/** The SDK leaves undefined fields, which some databases refuse. @param {any} value */
function removeUndefined(value) {
  for (const name of Object.keys(value)) {
    if (value[name] === undefined) delete value[name];
    else if (typeof value[name] === 'object' && value[name] !== null) removeUndefined(value[name]);
  }
}

/** Whether a tab renders after this chunk. It does not show a step that has no content. @param {UIMessageChunk} chunk */
function isRendered(chunk) {
  if (chunk.type === 'finish') return chunk.messageMetadata !== undefined;
  // Since version 7.1.17 of the SDK, the end of a step can have data about tools that outlast a step.
  if (chunk.type === 'finish-step') return Object.keys(chunk).length > 1;
  return chunk.type !== 'start-step';
}

/**
 * The SDK's `readUIMessageStream` would copy the whole message for each chunk, so this uses the code behind its `onFinish`.
 * @param {UIMessage | undefined} continued @param {UIMessageChunk[]} chunks @returns {Promise<UIMessage | undefined>}
 */
async function build(continued, chunks) {
  const rendered = chunks.slice(0, chunks.findLastIndex(isRendered) + 1);
  if (!rendered.length) return continued;
  // In the CommonJS copy, a static import would become `require`, with which Jest cannot load version 7 of the SDK.
  const { createUIMessageStream } = await import('ai');
  let message;
  const reader = createUIMessageStream({
    originalMessages: continued ? [continued] : [],
    execute: ({ writer }) => rendered.forEach((chunk) => writer.write(chunk)),
    onFinish: ({ responseMessage }) => {
      message = responseMessage;
    },
  }).getReader();
  let applied = 0;
  try {
    while (!(await reader.read()).done) {
      if (++applied % CHUNKS_PER_STEP === 0) await endOfIteration();
    }
    return message;
  } catch (error) {
    if (applied === rendered.length) throw error;
    warn('A chunk does not fit its answer, which is saved up to that chunk.', error);
    return build(continued, rendered.slice(0, applied));
  }
}

/** @param {UIMessage['parts'][number]} part */
function isEmptyText(part) {
  return part.type === 'text' && part.state === 'streaming' && !part.text;
}

/** @param {ToolCall} call */
function closeCall(call) {
  if (call.approval && !call.approval.approved) {
    return { ...call, state: 'output-denied', approval: { reason: NOT_APPROVED, ...call.approval, approved: false } };
  }
  const kept = Object.entries(call).filter(([name]) => !['output', 'preliminary', 'rawInput'].includes(name));
  return { ...Object.fromEntries(kept), state: 'output-error', input: call.input ?? {}, errorText: NO_RESULT };
}

/** Denies open approvals, fails open calls, and ends text. @param {UIMessage} message @returns {UIMessage} */
export function closeParts(message) {
  if (message.role !== 'assistant') return message;
  const parts = message.parts
    .filter((part) => !isEmptyText(part))
    .map((part) => {
      if (isToolCall(part)) return isOpen(part) ? closeCall(part) : part;
      return 'state' in part && part.state === 'streaming' ? { ...part, state: 'done' } : part;
    });
  return /** @type {UIMessage} */ ({ ...message, parts });
}
