// The oracle: the SDK's own transport with a plain route, and the intended differences that docs/spec/conversations.md lists.
// This file uses nothing of the package.

const NO_RESULT = 'The tool call was interrupted and has no result. The tool may have run.';
const NOT_APPROVED = 'The user has not approved this call.';

/** `hasSentApprovals` says whether an approved tool can have started. */
function closePart(part, hasSentApprovals) {
  // Permitted by docs/spec/conversations.md#differences-from-the-sdks-transport: Stop, a failure and a new prompt close open calls.
  if (part.state === 'streaming') return { ...part, state: 'done' };
  if (!part.toolCallId || part.state.startsWith('output-')) return part;
  if (!part.approval || (part.approval.approved && hasSentApprovals)) return { ...part, state: 'output-error', errorText: NO_RESULT };
  const reason = part.approval.approved === false ? part.approval.reason : NOT_APPROVED;
  return { ...part, state: 'output-denied', approval: { ...part.approval, approved: false, reason } };
}

const close = (message, hasSentApprovals) => ({ ...message, parts: message.parts.map((part) => closePart(part, hasSentApprovals)) });
// Permitted by docs/spec/conversations.md#differences-from-the-sdks-transport: an empty answer is removed.
const hasContent = ({ parts }) => parts.some(({ type }) => type !== 'step-start');

export class PlainSite {
  isOffline = false;
  #ai;
  #run;
  #chat;
  #lastBody = {};

  constructor({ ai }, run) {
    this.#ai = ai;
    this.#run = run;
    this.transport = new ai.DefaultChatTransport({ fetch: (url, init) => this.#fetch(init) });
  }

  open(chat) {
    this.#chat = chat;
  }

  close() {}

  // Permitted by docs/spec/conversations.md#differences-from-the-sdks-transport: the model also gets hidden messages.
  hideAll() {}

  async stop() {
    const chat = this.#chat;
    if (chat.status !== 'streaming') return;
    const stopped = close(chat.lastMessage, true);
    await chat.stop();
    // Permitted by docs/spec/conversations.md#differences-from-the-sdks-transport: after Stop, unsent results are discarded.
    chat.messages = chat.messages.with(-1, stopped);
  }

  onFinish({ message, isAbort, isError }) {
    if (this.isOffline || !(isAbort || isError)) return;
    this.#chat.messages = this.#chat.messages.map((each) => (each.id === message.id ? close(each, true) : each)).filter(hasContent);
  }

  async #fetch({ body: json, signal }) {
    if (this.isOffline) throw new TypeError('Failed to fetch');
    const { messages: posted, number } = JSON.parse(json);
    const isContinuation = posted.at(-1).role === 'assistant';
    const messages = isContinuation ? posted : posted.map((message) => close(message, false));
    this.#chat.messages = globalThis.structuredClone(messages);
    // Permitted by docs/spec/conversations.md#differences-from-the-sdks-transport: a continuation inherits its prompt's body.
    this.#lastBody = { number: number ?? (isContinuation ? this.#lastBody.number : undefined) };
    const result = await this.#run({ messages, signal, body: this.#lastBody });
    const chunks = result.toUIMessageStream({ originalMessages: messages, generateMessageId: this.#ai.generateId });
    const events = new globalThis.TransformStream({ transform: (chunk, controller) => controller.enqueue(Buffer.from(`data: ${JSON.stringify(chunk)}\n\n`)) });
    return { ok: true, status: 200, body: chunks.pipeThrough(events) };
  }
}
