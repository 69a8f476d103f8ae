// Compares the tool calls of a saved message with a tab's copy. A *response* is a tool's result or an approval from a page.

/** @import { DynamicToolUIPart, ToolUIPart, UIMessage } from 'ai' */
/** @typedef {ToolUIPart | DynamicToolUIPart} ToolCall */

/** @param {UIMessage['parts'][number]} part @returns {part is ToolCall} */
export const isToolCall = (part) => 'toolCallId' in part;

/** Whether the call has no final result. @param {ToolCall} call */
export const isOpen = (call) =>
  !call.state.startsWith('output-') || (call.state === 'output-available' && call.preliminary === true);

/** Returns the fields that `copy` contributes, if `call` waits for them. @param {ToolCall} call @param {ToolCall | undefined} copy @param {boolean} mayApprove */
function responseTo(call, copy, mayApprove) {
  if (copy?.toolCallId !== call.toolCallId) return null;
  if (call.state === 'approval-requested') {
    const { id, approved, reason } = copy.approval ?? {};
    if (id !== call.approval.id || typeof approved !== 'boolean' || (approved && !mayApprove)) return null;
    return {
      state: 'approval-responded',
      approval: { ...call.approval, approved, ...(typeof reason === 'string' && { reason }) },
    };
  }
  const waitsForResult =
    call.state === 'input-available' || (call.state === 'approval-responded' && call.approval.approved);
  if (!waitsForResult || call.providerExecuted) return null;
  if (copy.state === 'output-available') return { state: copy.state, output: copy.output };
  return copy.state === 'output-error' ? { state: copy.state, errorText: String(copy.errorText) } : null;
}

/**
 * Returns `saved` with the responses in `copy` that it waits for, or `null` if there are none. Nothing else is taken from `copy`.
 * @param {UIMessage | undefined} saved @param {UIMessage | undefined} copy @returns {UIMessage | null}
 */
export function withResponses(saved, copy, { mayApprove = true } = {}) {
  if (saved?.role !== 'assistant' || copy?.id !== saved.id) return null;
  // Calls are matched by their position too, because some providers use the same ids in every step.
  const copies = copy.parts.filter(isToolCall);
  const parts = saved.parts.map((part) => {
    const response = isToolCall(part) && responseTo(part, copies.shift(), mayApprove);
    return response ? /** @type {ToolCall} */ ({ ...part, ...response }) : part;
  });
  return parts.some((part, index) => part !== saved.parts[index]) ? { ...saved, parts } : null;
}

/** Whether `copy` can have responses, as far as an earlier load shows. @param {UIMessage} copy @param {UIMessage[]} loaded */
export function mayHaveResponses(copy, loaded) {
  const saved = loaded.find(({ id }) => id === copy.id)?.parts.filter(isToolCall) ?? [];
  return saved.some(isOpen) || copy.parts.filter(isToolCall).length > saved.length;
}

/** The steps of a message and the states of its calls. A tab does not show a step until it has content. @param {UIMessage} message */
function outline({ id, parts }) {
  const steps = parts.slice(0, -1).filter(({ type }) => type === 'step-start').length;
  return JSON.stringify([
    id,
    steps,
    parts.filter(isToolCall).map(({ toolCallId, state, errorText }) => [toolCallId, state, errorText]),
  ]);
}

/** Whether `copy` has got exactly as far as `saved`. @param {UIMessage | undefined} saved @param {UIMessage} copy */
export const hasSameProgress = (saved, copy) => saved?.role === 'assistant' && outline(saved) === outline(copy);
