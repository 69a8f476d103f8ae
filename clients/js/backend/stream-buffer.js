// Holds the text, events and progress that a block has written, and divides them into messages.
import { toJson } from '../src/json.js';

const CHARACTERS_PER_MESSAGE = 8000;
// What a message adds to its text and events, such as its writer and index.
const ENVELOPE_CHARACTERS = 80;
const UNSENT_BYTES_MAX = 8 * 1024 * 1024;

/** @typedef {{ text?: string, events?: unknown[], progress?: unknown }} Content */
/** @typedef {{ text: string, events: string[], eventsLength: number }} Part Events are JSON. Their length includes a comma for each. */

/** @returns {Part} */
const newPart = (text = '') => ({ text, events: [], eventsLength: 0 });

export class StreamBuffer {
  /** A message's events follow its text, so text after an event starts a new part. @type {Part[]} */
  #parts = [];
  #bytes = 0;
  /** @type {unknown} */
  #progress;
  #eventBytesMax = 0;

  /** Whether text or events are waiting. */
  get hasOutput() {
    return this.#parts.length > 0;
  }

  /** Whether the next message can take no more output, because it is full or text follows its events. */
  get hasBacklog() {
    const [first, second] = this.#parts;
    if (!first || second) return Boolean(second);
    return (
      first.text.length + first.eventsLength >= Math.max(CHARACTERS_PER_MESSAGE, first.text ? 0 : this.#eventBytesMax)
    );
  }

  get isHalfFull() {
    return this.#bytes > UNSENT_BYTES_MAX / 2;
  }

  get hasProgress() {
    return this.#progress !== undefined;
  }

  /** Lets a message without text carry this many bytes of events, for a caller that knows that the server accepts them. @param {number} bytes */
  allowEventBytes(bytes) {
    this.#eventBytesMax = bytes;
  }

  /** @param {string} text */
  write(text) {
    if (typeof text !== 'string') throw new TypeError('write takes a string.');
    if (!text) return;
    this.#reserve(text);
    const last = this.#parts.at(-1);
    if (last && !last.events.length) last.text += text;
    else this.#parts.push(newPart(text));
  }

  /** @param {unknown} value */
  addEvent(value) {
    const json = toJson(value);
    this.#reserve(json);
    if (!this.hasOutput) this.#parts.push(newPart());
    const last = this.#parts[this.#parts.length - 1];
    last.events.push(json);
    last.eventsLength += json.length + 1;
  }

  /** @param {unknown} value */
  setProgress(value) {
    this.#progress = JSON.parse(toJson(value));
  }

  /** Removes the content of the next message. @returns {Content} */
  take() {
    const part = this.#parts[0] ?? newPart();
    const splitsPair = (part.text.codePointAt(CHARACTERS_PER_MESSAGE - 1) ?? 0) > 0xffff;
    const text = part.text.slice(0, CHARACTERS_PER_MESSAGE - Number(splitsPair));
    part.text = part.text.slice(text.length);
    const events = part.text
      ? []
      : part.events.splice(0, countFitting(part.events, text.length, text ? 0 : this.#eventBytesMax));
    for (const json of events) part.eventsLength -= json.length + 1;
    if (!part.text && !part.events.length) this.#parts.shift();
    // A surrogate pair that was written in halves has been counted too high, so an empty buffer starts again at 0.
    this.#bytes = this.hasOutput ? this.#bytes - Buffer.byteLength(text + events.join('')) : 0;
    /** @type {Content} */
    const content = {
      text: text || undefined,
      events: events.length ? events.map((json) => JSON.parse(json)) : undefined,
    };
    if (events[0]?.length > CHARACTERS_PER_MESSAGE) return content;
    content.progress = this.#progress;
    this.#progress = undefined;
    return content;
  }

  /**
   * Removes the content of the next message, and of complete ones after it. Several are together no longer than one full message.
   * @param {number} limit The most messages.
   */
  takeBatch(limit) {
    const contents = [];
    let room = CHARACTERS_PER_MESSAGE - this.#nextLength;
    do contents.push(this.take());
    while (contents.length < limit && this.hasBacklog && (room -= this.#nextLength) >= 0);
    return contents;
  }

  get #nextLength() {
    const { text, eventsLength } = this.#parts[0] ?? newPart();
    return text.length + eventsLength + ENVELOPE_CHARACTERS;
  }

  /** @param {string} text */
  #reserve(text) {
    const bytes = this.#bytes + Buffer.byteLength(text);
    if (bytes > UNSENT_BYTES_MAX) throw new RangeError('The stream has more than 8 MiB of unsent text and events.');
    this.#bytes = bytes;
  }
}

/**
 * How many of the events fit into a message that has `used` characters, or else into `bytesMax`. An empty message takes one of any size.
 * @param {string[]} events @param {number} used @param {number} bytesMax
 */
function countFitting(events, used, bytesMax) {
  let count = 0;
  for (let total = used, bytes = 0; count < events.length; count += 1) {
    const isEmpty = total === 0;
    total += events[count].length + 1;
    bytes += Buffer.byteLength(events[count]) + 1;
    if (total > CHARACTERS_PER_MESSAGE && bytes > bytesMax && !isEmpty) break;
  }
  return count;
}
