// Builds the message of an answer from its chunks, and closes what an unfinished answer has left open.
import { warn } from '../../backend/http.js';
import { joinDeltas } from '../chunks.js';
import { isOpen, isToolCall } from '../tool-calls.js';

/** @import { UIMessage, UIMessageChunk } from 'ai' */
/** @import { ToolCall } from '../tool-calls.js' */

const NO_RESULT = 'The tool call was interrupted and has no result. The tool may have run.';
const NOT_APPROVED = 'The user has not approved this call.';

export class Draft {
  /** @type {UIMessageChunk[]} */
  #chunks = [];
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
    const last = this.#chunks.at(-1);
    const joined = last && joinDeltas(last, chunk);
    if (joined) this.#chunks.pop();
    this.#chunks.push(joined ?? chunk);
  }

  /** Returns `undefined` for an answer without content, which providers refuse as input. */
  async toMessage() {
    // `require` cannot load version 7 of the SDK on every version of Node.js.
    const { readUIMessageStream } = await import('ai');
    const stream = new ReadableStream({
      start: (controller) => {
        for (const chunk of this.#chunks) controller.enqueue(chunk);
        controller.close();
      },
    });
    const onError = (/** @type {unknown} */ error) => warn('A chunk does not fit its answer, which is saved up to that chunk.', error);
    let message = this.#continued;
    for await (message of readUIMessageStream({ message: structuredClone(message), stream, onError }));
    if (!message?.parts.some((part) => part.type !== 'step-start' && !isEmptyText(part))) return undefined;
    // The SDK leaves undefined fields, which some databases refuse.
    return /** @type {UIMessage} */ (JSON.parse(JSON.stringify(message)));
  }
}

/** @param {UIMessage['parts'][number]} part */
function isEmptyText(part) {
  return part.type === 'text' && part.state === 'streaming' && !part.text;
}

/** @param {ToolCall} call */
function closeCall(call) {
  if (call.approval && !call.approval.approved) return { ...call, state: 'output-denied', approval: { reason: NOT_APPROVED, ...call.approval, approved: false } };
  const kept = Object.entries(call).filter(([name]) => !['output', 'preliminary', 'rawInput'].includes(name));
  return { ...Object.fromEntries(kept), state: 'output-error', input: call.input ?? {}, errorText: NO_RESULT };
}

/** Denies open approvals, fails open calls, and ends text. @param {UIMessage} message @returns {UIMessage} */
export function closeParts(message) {
  if (message.role !== 'assistant') return message;
  const parts = message.parts.filter((part) => !isEmptyText(part)).map((part) => {
    if (isToolCall(part)) return isOpen(part) ? closeCall(part) : part;
    return 'state' in part && part.state === 'streaming' ? { ...part, state: 'done' } : part;
  });
  return /** @type {UIMessage} */ ({ ...message, parts });
}
