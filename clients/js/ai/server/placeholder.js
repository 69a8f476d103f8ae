// Replaces a chunk that is too large for a stream. Only transient data is split, because a page loads the rest from the row.
import { warn } from '../../backend/http.js';
import { OMITTED } from '../omitted-outputs.js';

/** @import { UIMessageChunk } from 'ai' */

const FIELD_LENGTH_MAX = 512;
// The server's default limit for a message.
const TRANSIENT_BYTES_MAX = 1024 * 1024;
// A character of a fragment takes up to three bytes. The rest leaves room for the other fields.
const BYTES_PER_CHARACTER = 4;
/** What replaces the large fields that a chunk needs. Other large fields are left out. @type {Record<string, unknown>} */
const SUBSTITUTES = { delta: '…', inputTextDelta: '', errorText: '…' };
// Later chunks depend on the chunks of these types.
const STRUCTURAL = /^(start|finish|text-|tool-|reasoning-(start|delta|end))/;

/** Transient data is not saved, so the stream is its only way to a page. @param {UIMessageChunk} chunk @param {number} bytes @param {number} bytesMax */
export function substitutesFor(chunk, bytes, bytesMax) {
  if (!('data' in chunk && chunk.transient)) return [placeholderOf(chunk)];
  if (bytes <= TRANSIENT_BYTES_MAX) return fragmentsOf(chunk, Math.ceil(bytesMax / BYTES_PER_CHARACTER));
  warn(
    `Pages do not get a transient chunk of the type ${chunk.type}, because it exceeds both maxChunkBytes and 1 MiB.`,
  );
  return [placeholderOf(chunk)];
}

/** @param {UIMessageChunk} chunk @param {number} length */
function fragmentsOf(chunk, length) {
  const json = JSON.stringify(chunk);
  return Array.from({ length: Math.ceil(json.length / length) }, (unused, index) => {
    const end = (index + 1) * length;
    return {
      type: OMITTED,
      data: { type: chunk.type, fragment: json.slice(end - length, end), isLast: end >= json.length },
      transient: true,
    };
  });
}

/** @param {UIMessageChunk} chunk */
function placeholderOf(chunk) {
  if (!STRUCTURAL.test(chunk.type)) return { type: OMITTED, data: { type: chunk.type }, transient: true };
  // A page expects an output of the tool's type, so the call stays pending instead of getting a substitute.
  if (chunk.type === 'tool-output-available') {
    return { type: OMITTED, data: { type: chunk.type, toolCallId: chunk.toolCallId }, transient: true };
  }
  const fields = Object.entries(chunk).map(([name, value]) => [
    name,
    JSON.stringify(value).length > FIELD_LENGTH_MAX ? SUBSTITUTES[name] : value,
  ]);
  const placeholder = Object.fromEntries(fields);
  // A page must not run a tool without its input.
  if (chunk.type === 'tool-input-available' && placeholder.input === undefined) placeholder.type = 'tool-input-start';
  return placeholder;
}
