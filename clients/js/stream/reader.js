// Turns the events of a subscription that starts at `all` into the view of a stream. It does no I/O.
import { STREAM_CLOSED } from '../src/errors.js';
import { OPEN } from '../src/events.js';
import { NO_EVENTS, Outputs } from './outputs.js';

/** @import { Output, StreamMessage } from './outputs.js' */
/** @import { StreamStatus, StreamView } from './types.js' */
/** @import { Fields } from '../src/internal.js' */

// A writer publishes at least every 10 s.
const STALL_MS = 30_000;
// After a reconnect, the missed messages get this long to arrive before the silence counts as a stall.
const CATCH_UP_MS = 1000;
// The close codes for a channel that was deleted or has expired.
const CHANNEL_GONE = [4404, 4408];
const UNREADABLE = 'The stream has a message that is not a JSON object with a valid attempt, text and end.';

export const STREAM_EVENTS = ['open', 'message', 'gap', 'close'];

/** @type {StreamView} */
export const EMPTY_VIEW = Object.freeze({
  text: '',
  events: NO_EVENTS,
  attempt: 0,
  progress: null,
  result: null,
  error: null,
  status: 'waiting',
});

/** @typedef {StreamMessage & { end?: 'done' | 'failed' | null, result: unknown, error: unknown, isFromOutside: boolean }} ParsedMessage */

/** Returns `null` for anything but a valid message of a stream. @param {Fields} event @returns {ParsedMessage | null} */
function parse(event) {
  let fields;
  try {
    fields = event.json();
  } catch {
    return null;
  }
  if (typeof fields !== 'object' || fields === null || Array.isArray(fields)) return null;
  const { attempt = 1, writer, index, progress, end, result = null, error } = fields;
  const sequence = typeof writer === 'string' && Number.isInteger(index) && index >= 0 ? { writer, index } : null;
  const text = fields.text ?? '';
  const events = fields.events ?? [];
  if (
    !Number.isInteger(attempt) ||
    typeof text !== 'string' ||
    !Array.isArray(events) ||
    !['done', 'failed', null, undefined].includes(end)
  ) {
    return null;
  }
  // `closeStream` fails a stream without being one of its writers.
  const isFromOutside = end === 'failed' && Object.keys(fields).every((name) => name === 'end' || name === 'error');
  return { attempt, sequence, text, events, progress, end, result, error, isFromOutside };
}

export class StreamReader {
  #view = EMPTY_VIEW;
  #outputs = new Outputs();
  /** The output in the view. @type {Output | undefined} */
  #shown;
  /** The status, unless messages are missing. @type {StreamStatus} */
  #phase = 'waiting';
  #hasEnded = false;
  #hasUnreadableMessage = false;
  /** Whether messages were lost after the last one that arrived. One of them may have been the end. */
  #mayLackEnd = false;
  /**
   * Whether the history was reset after some output, and no message has followed. That is all that a reader sees of an expiry or a deletion
   * while it was disconnected, because subscribing creates the channel again.
   */
  #hasVanished = false;
  /** The time of the last new message, or else of the first `open`. @type {number | null} */
  #silentSince = null;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #stallTimer;
  #onChange;

  /** @param {() => void} onChange */
  constructor(onChange) {
    this.#onChange = onChange;
  }

  /** An immutable snapshot, which keeps its identity until it changes. */
  get view() {
    return this.#view;
  }

  /** Whether the view is final. */
  get hasEnded() {
    return this.#hasEnded;
  }

  /** Cancels the reader's timer until the next `open` or message. */
  pause() {
    clearTimeout(this.#stallTimer);
  }

  /** Ignores all further events. */
  stop() {
    this.#hasEnded = true;
    this.pause();
  }

  /** @param {Fields} event @param {{ readyState: number }} subscription */
  handle(event, subscription) {
    if (this.#hasEnded) return;
    if (event.type === 'open') this.#onOpen(event, subscription);
    else if (event.type === 'message') this.#onMessage(parse(event), subscription);
    else if (event.type === 'gap') this.#onGap(event.lost === null, subscription);
    else if (event.type === 'close') this.#onClose(event);
  }

  /** @param {Fields} event @param {{ readyState: number }} subscription */
  #onOpen({ evicted }, subscription) {
    this.#expectMessage(subscription);
    if (evicted) this.#onLoss(false);
  }

  /** @param {boolean} isReset @param {{ readyState: number }} subscription */
  #onGap(isReset, subscription) {
    if (isReset && this.#shown) {
      this.#hasVanished = true;
      // A reset can come without an `open`, after the timer has run.
      this.#expectMessage(subscription);
    }
    this.#onLoss(isReset);
  }

  /** @param {{ readyState: number }} subscription */
  #expectMessage(subscription) {
    this.#silentSince ??= performance.now();
    clearTimeout(this.#stallTimer);
    this.#stallTimer = setTimeout(
      () => {
        // Silence says nothing about the writer while the client reconnects. The next `open` checks again.
        if (subscription.readyState !== OPEN) return;
        // A vanished stream is not final, because a restart can lose a history in memory, and a job then runs again.
        this.#phase = this.#hasVanished ? 'incomplete' : 'stalled';
        this.#update();
      },
      Math.max(this.#silentSince + STALL_MS - performance.now(), CATCH_UP_MS),
    );
  }

  /** @param {ParsedMessage | null} message @param {{ readyState: number }} subscription */
  #onMessage(message, subscription) {
    if (!message) {
      this.#hasUnreadableMessage = true;
      return this.#update({ error: UNREADABLE });
    }
    this.#mayLackEnd = false;
    this.#hasVanished = false;
    if (this.#phase === 'incomplete') this.#phase = 'stalled';
    const output = message.isFromOutside ? this.#shown : this.#outputs.append(message);
    if (output === null) return this.#update();
    if (message.end) {
      return this.#end(message.end, { result: message.result, error: message.error ?? this.#view.error }, output);
    }
    this.#silentSince = performance.now();
    this.#expectMessage(subscription);
    this.#phase = 'streaming';
    this.#update({}, this.#outputs.latest);
  }

  /** @param {boolean} isReset */
  #onLoss(isReset) {
    this.#mayLackEnd = true;
    this.#outputs.noteLoss(isReset);
    this.#update({}, this.#outputs.latest);
  }

  /** @param {Fields} event */
  #onClose({ code, reason }) {
    const hasOpened = this.#silentSince !== null;
    const isStopped = code === STREAM_CLOSED || code === 1000 || (hasOpened && CHANNEL_GONE.includes(code));
    if (isStopped) this.#end(this.#mayLackEnd ? 'incomplete' : 'stopped');
    else this.#end('failed', { error: reason || `The subscription was closed with code ${code}.` });
  }

  /** @param {StreamStatus} phase @param {Partial<StreamView>} [changes] @param {Output} [output] */
  #end(phase, changes, output) {
    this.stop();
    this.#phase = phase;
    this.#update(changes, output);
  }

  /** @param {Partial<StreamView>} [changes] */
  #update(changes, output = this.#shown) {
    const before = this.#view;
    const isIncomplete = this.#hasUnreadableMessage || output?.isIncomplete;
    const view = {
      ...before,
      ...changes,
      status: isIncomplete && this.#phase !== 'failed' ? 'incomplete' : this.#phase,
    };
    if (output) {
      const { text, events, progress } = output;
      // Two writers can have the same attempt, and an end can select an earlier one. The view's number rises in any case.
      const attempt = output === this.#shown ? before.attempt : Math.max(output.attempt, before.attempt + 1);
      Object.assign(view, { text, events, progress, attempt });
    }
    this.#shown = output;
    if (
      !this.#hasEnded &&
      Object.entries(view).every(([name, value]) => value === /** @type {Fields} */ (before)[name])
    ) {
      return;
    }
    this.#view = view;
    this.#onChange();
  }
}
