// Replaces a chunk that is too large for a stream. It cannot be split, because the transport of version 0.5 would drop the fragments.
import { OMITTED } from '../omitted-outputs.js';

/** @import { UIMessageChunk } from 'ai' */

const FIELD_LENGTH_MAX = 512;
/** What replaces the large fields that a chunk needs. Other large fields are left out. @type {Record<string, unknown>} */
const SUBSTITUTES = { delta: '…', inputTextDelta: '', errorText: '…' };
// Later chunks depend on the chunks of these types.
const STRUCTURAL = /^(start|finish|text-|tool-|reasoning-(start|delta|end))/;

/** @param {UIMessageChunk} chunk */
export function placeholderOf(chunk) {
  if (!STRUCTURAL.test(chunk.type)) return { type: OMITTED, data: { type: chunk.type }, transient: true };
  // A page expects an output of the tool's type, so the call stays pending instead of getting a substitute.
  if (chunk.type === 'tool-output-available') return { type: OMITTED, data: { type: chunk.type, toolCallId: chunk.toolCallId }, transient: true };
  const fields = Object.entries(chunk).map(([name, value]) => [name, JSON.stringify(value).length > FIELD_LENGTH_MAX ? SUBSTITUTES[name] : value]);
  const placeholder = Object.fromEntries(fields);
  // A page must not run a tool without its input.
  if (chunk.type === 'tool-input-available' && placeholder.input === undefined) placeholder.type = 'tool-input-start';
  return placeholder;
}
