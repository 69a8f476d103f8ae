// Joins the deltas and the preliminary outputs of an answer. The SDK copies and renders the whole message for each chunk, so fewer chunks are much cheaper.

/** @import { UIMessageChunk } from 'ai' */

/** Returns one chunk with the effect of both, or `null`. @param {UIMessageChunk} first @param {UIMessageChunk} second @returns {UIMessageChunk | null} */
export function joinDeltas(first, second) {
  if (
    (first.type === 'text-delta' || first.type === 'reasoning-delta') &&
    second.type === first.type &&
    second.id === first.id
  ) {
    return { ...first, ...second, delta: first.delta + second.delta };
  }
  if (first.type === 'tool-input-delta' && second.type === first.type && second.toolCallId === first.toolCallId) {
    return { ...first, inputTextDelta: first.inputTextDelta + second.inputTextDelta };
  }
  if (
    first.type === 'tool-output-available' &&
    first.preliminary &&
    second.type === first.type &&
    second.toolCallId === first.toolCallId
  ) {
    return { ...first, ...second, output: second.output, preliminary: second.preliminary };
  }
  return null;
}
