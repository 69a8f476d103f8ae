// Turns the events of a subscription that starts at `all` into the view of a stream.
import { STREAM_CLOSED } from '../src/errors.js';
import { OPEN } from '../src/events.js';

/** @import { StreamStatus, StreamView } from './types.js' */
/** @import { Fields } from '../src/internal.js' */

// A writer publishes at least every 10 s.
const STALL_MS = 30_000;
// An earlier attempt can still end the stream, so the output of this many attempts is kept.
const ATTEMPTS_MAX = 16;
// The close codes for a channel that was deleted or has expired.
const CHANNEL_GONE = [4404, 4408];
const UNREADABLE = 'The stream has a message that is not a JSON object with a valid attempt, text and end.';

export const STREAM_EVENTS = ['open', 'message', 'gap', 'close'];

/** @type {StreamView} */
export const EMPTY_VIEW = Object.freeze({ text: '', progress: null, result: null, error: null, status: 'waiting' });

/** Returns the fields of a writer's message, or `null` for anything else. @param {Fields} event @returns {Fields | null} */
function parse(event) {
  try {
    const fields = event.json();
    const { attempt = 1, text = '', end = 'done' } = fields;
    const isValid = typeof fields === 'object' && !Array.isArray(fields) && Number.isInteger(attempt);
    return isValid && typeof (text ?? '') === 'string' && ['done', 'failed', null].includes(end) ? fields : null;
  } catch {
    return null;
  }
}

export class StreamReader {
  #view = EMPTY_VIEW;
  /** The output of each attempt. @type {Map<number, { text: string, progress: unknown }>} */
  #attempts = new Map();
  /** The highest attempt whose output was dropped. */
  #dropped = -Infinity;
  #hasOpened = false;
  #hasEnded = false;
  #isIncomplete = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #stallTimer;
  #onChange;

  /** @param {() => void} onChange */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  get view() {
    return this.#view;
  }

  /** Whether the view is final. */
  get hasEnded() {
    return this.#hasEnded;
  }

  stop() {
    this.#hasEnded = true;
    clearTimeout(this.#stallTimer);
  }

  /** @param {Fields} event @param {{ readyState: number }} subscription */
  handle(event, subscription) {
    if (this.#hasEnded) return;
    if (event.type === 'open' || event.type === 'message') this.#restartStallTimer(subscription);
    this.#hasOpened ||= event.type === 'open';
    if (event.type === 'message') this.#onMessage(parse(event));
    else if (event.type === 'close') this.#onClose(event);
    else if (event.type === 'gap' || event.evicted) this.#markIncomplete();
  }

  /** @param {{ readyState: number }} subscription */
  #restartStallTimer(subscription) {
    clearTimeout(this.#stallTimer);
    // Silence says nothing about the writer while the client reconnects. The next `open` restarts the timer.
    this.#stallTimer = setTimeout(() => subscription.readyState === OPEN && this.#update('stalled'), STALL_MS);
  }

  /** @param {Fields | null} fields */
  #onMessage(fields) {
    if (!fields) return this.#markIncomplete({ error: UNREADABLE });
    const { attempt = 1, text, progress, end, result = null, error } = fields;
    const output = this.#outputOf(attempt);
    output.text += text ?? '';
    if (progress !== undefined) output.progress = progress;
    if (!end) return this.#update('streaming', this.#attempts.get(Math.max(...this.#attempts.keys())));
    this.#isIncomplete ||= attempt <= this.#dropped;
    this.stop();
    this.#update(end, { ...output, result, error: error ?? this.#view.error });
  }

  /** @param {number} attempt */
  #outputOf(attempt) {
    const output = this.#attempts.get(attempt) ?? { text: '', progress: null };
    this.#attempts.set(attempt, output);
    if (this.#attempts.size > ATTEMPTS_MAX) {
      const oldest = Math.min(...this.#attempts.keys());
      this.#attempts.delete(oldest);
      this.#dropped = Math.max(this.#dropped, oldest);
    }
    return output;
  }

  /** @param {Fields} event */
  #onClose({ code, reason }) {
    this.stop();
    if (code === STREAM_CLOSED || code === 1000 || (this.#hasOpened && CHANNEL_GONE.includes(code))) this.#update('stopped');
    else this.#update('failed', { error: reason || `The subscription was closed with code ${code}.` });
  }

  /** @param {Partial<StreamView>} [changes] */
  #markIncomplete(changes) {
    this.#isIncomplete = true;
    this.#update('incomplete', changes);
  }

  /** @param {StreamStatus} status @param {Partial<StreamView>} [changes] */
  #update(status, changes) {
    const before = /** @type {Fields} */ (this.#view);
    const view = { ...this.#view, ...changes, status: this.#isIncomplete && status !== 'failed' ? 'incomplete' : status };
    if (!this.#hasEnded && Object.entries(view).every(([name, value]) => value === before[name])) return;
    this.#view = view;
    this.#onChange();
  }
}
