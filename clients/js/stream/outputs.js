// Assembles the messages of a stream into one output per writer, and selects the output to show.
//
// A writer numbers its messages, so its output is complete exactly if no index is missing. Messages without an index
// are grouped by their attempt, and any loss in the channel makes their output incomplete.

/** @import { StreamEvent } from './types.js' */

/**
 * @typedef {object} StreamMessage
 * @property {number} attempt
 * @property {{ writer: string, index: number } | null} sequence
 * @property {string} text
 * @property {unknown[]} events
 * @property {unknown} progress `undefined` if the message leaves it unchanged.
 */

/**
 * @typedef {object} Output
 * @property {number} attempt
 * @property {number | null} nextIndex `null` if its messages have no index.
 * @property {string} text
 * @property {readonly StreamEvent[]} events Replaced at each change, because views share it.
 * @property {unknown} progress
 * @property {boolean} isIncomplete
 */

// An earlier writer can still end the stream, so this many outputs are kept.
const OUTPUTS_MAX = 16;

/** @type {readonly StreamEvent[]} */
export const NO_EVENTS = Object.freeze([]);

export class Outputs {
  /** By writer, or by attempt for messages without an index, in the order in which they started. @type {Map<string | number, Output>} */
  #outputs = new Map();
  /** An output without indexes is incomplete if its attempt is at most this. */
  #lostUpToAttempt = -Infinity;

  /** The output with the highest attempt, and among equals the last to start. */
  get latest() {
    /** @type {Output | undefined} */
    let latest;
    for (const output of this.#outputs.values()) {
      if (!latest || output.attempt >= latest.attempt) latest = output;
    }
    return latest;
  }

  /** Returns the output that the message belongs to, or `null` if the message is a duplicate. @param {StreamMessage} message */
  append(message) {
    const { sequence, text, events, progress } = message;
    const output = this.#outputOf(message);
    if (sequence) {
      const expected = output.nextIndex ?? 0;
      if (sequence.index < expected) return null;
      if (sequence.index > expected) output.isIncomplete = true;
      output.nextIndex = sequence.index + 1;
    }
    output.text += text;
    if (events.length) {
      output.events = output.events.concat(events.map((data) => ({ position: output.text.length, data })));
    }
    if (progress !== undefined) output.progress = progress;
    return output;
  }

  /** Notes that the channel has lost messages. @param {boolean} isReset Whether all stored messages follow again. */
  noteLoss(isReset) {
    this.#lostUpToAttempt = Infinity;
    for (const [key, output] of this.#outputs) {
      if (output.nextIndex !== null) continue;
      if (isReset) this.#outputs.set(key, { ...output, text: '', events: NO_EVENTS, isIncomplete: true });
      else output.isIncomplete = true;
    }
  }

  /** @param {StreamMessage} message */
  #outputOf({ attempt, sequence }) {
    const key = sequence ? sequence.writer : attempt;
    let output = this.#outputs.get(key);
    if (!output) {
      const isIncomplete = !sequence && attempt <= this.#lostUpToAttempt;
      output = { attempt, nextIndex: null, text: '', events: NO_EVENTS, progress: null, isIncomplete };
      this.#outputs.set(key, output);
      if (this.#outputs.size > OUTPUTS_MAX) this.#evictEarliest();
    }
    return output;
  }

  #evictEarliest() {
    const [key, { attempt }] = [...this.#outputs].reduce((earliest, entry) =>
      entry[1].attempt < earliest[1].attempt ? entry : earliest,
    );
    this.#outputs.delete(key);
    this.#lostUpToAttempt = Math.max(this.#lostUpToAttempt, attempt);
  }
}
