// Turns the events of an answer's stream into the chunk streams that the SDK reads. A chunk stream carries one attempt, from its start.
import { joinDeltas } from './chunks.js';
import { OMITTED, OmittedOutputs } from './omitted-outputs.js';

/** @import { UIMessage, UIMessageChunk } from 'ai' */
/** @import { Client } from '../store/types.js' */
/** @import { StreamView } from '../stream/types.js' */

/**
 * @typedef {object} ReadListener
 * @property {(chunk: UIMessageChunk) => void} onChunk The SDK is about to read this chunk.
 * @property {(signal: AbortSignal) => Promise<UIMessage[]>} loadMessages Returns the saved conversation.
 * @property {(hasReachedEnd: boolean) => void} onEnd Called once, however the chunk stream ends.
 */

// The SDK renders after each chunk, and React throws after 50 renders in a row whose effects set state.
const BURST_CHUNKS_MAX = 16;
const BURST_MS_MAX = 16;
const INCOMPLETE = 'A part of the answer is missing.';
const FAILED = 'The answer has failed.';

// The SDK ends a response without an error when it reads this. If the chunk stream were closed instead, the response would count as
// finished, and `sendAutomaticallyWhen` could start another answer after Stop.
export const interruption = (/** @type {string} */ message) =>
  Object.assign(new Error(message), { name: 'AbortError' });

/** Why the chunk stream ends after its last event: `null` for success, or `undefined` if it continues. @param {StreamView} view */
function outcomeOf({ status, error }) {
  if (status === 'done') return null;
  if (status === 'stopped') return interruption('The answer was stopped.');
  if (status === 'failed' || status === 'incomplete') {
    const fallback = status === 'failed' ? FAILED : INCOMPLETE;
    return new Error(typeof error === 'string' ? error : fallback, { cause: error });
  }
  return undefined;
}

/** Returns the chunk at `index` with the deltas that continue it, and the index after them. @param {StreamView['events']} events @param {number} index */
function chunkAt(events, index) {
  let chunk = /** @type {UIMessageChunk} */ (events[index].data);
  let next = index + 1;
  for (; next < events.length; next++) {
    const joined = joinDeltas(chunk, /** @type {UIMessageChunk} */ (events[next].data));
    if (!joined) break;
    chunk = joined;
  }
  // The SDK changes some chunks in place, and the view's events are read again at a replay.
  return { chunk: structuredClone(chunk), next };
}

/** The chunks that the SDK has read since the page last had control. */
class Burst {
  #chunks = 0;
  #startedAt = performance.now();

  reset() {
    this.#chunks = 0;
    this.#startedAt = performance.now();
  }

  async yieldIfLong() {
    if (++this.#chunks < BURST_CHUNKS_MAX && performance.now() - this.#startedAt < BURST_MS_MAX) return;
    await new Promise((resolve) => {
      setTimeout(resolve);
    });
    this.reset();
  }
}

export class Answer {
  #channel;
  // One view serves all chunk streams. A new view would replay the replaced attempts first, and so end each chunk stream again.
  #view;
  /** The last attempt that the SDK has read to its end, or to an error. @type {number | null} */
  #finishedAttempt = null;
  /** For each chunk stream, a function that ends its wait. @type {Set<() => void>} */
  #readers = new Set();
  /** @type {{ error: Error, ms: number } | null} */
  #waitLimit = null;
  #isClosed = false;
  /** @type {Error | null} */
  #error = null;

  /** @param {Client} client @param {string} channel */
  constructor(client, channel) {
    this.#channel = channel;
    this.#view = client.stream(channel);
  }

  get channel() {
    return this.#channel;
  }

  /** The error with which the last chunk stream has ended. */
  get error() {
    return this.#error;
  }

  /** Whether another chunk stream would only repeat the last one. */
  get isFinished() {
    return this.#view.get().attempt === this.#finishedAttempt;
  }

  /** Calls `listener` once, if another attempt follows the finished one. Returns a function that ends the wait. @param {() => void} listener */
  onNextAttempt(listener) {
    let hasCalled = false;
    return this.#view.subscribe(() => {
      if (hasCalled || this.isFinished) return;
      hasCalled = true;
      listener();
    });
  }

  /**
   * The route does not expect the stream to continue, so chunk streams end with `error` once they have waited `ms` for more.
   * @param {{ error: Error, ms: number } | null} limit `null` withdraws it.
   */
  limitWait(limit) {
    if (limit?.ms === this.#waitLimit?.ms) return;
    this.#waitLimit = limit;
    for (const wake of this.#readers) wake();
  }

  /** Ends all chunk streams. The SDK's `stop` reaches only the latest one. */
  close() {
    this.#isClosed = true;
    for (const wake of this.#readers) wake();
  }

  /** `signal` stops the reading, and not the answer. @param {AbortSignal | undefined} signal @param {ReadListener} listener @returns {ReadableStream<UIMessageChunk>} */
  read(signal, { onChunk, loadMessages, onEnd }) {
    let attempt = 0;
    let delivered = 0;
    let fragments = '';
    let hasEnded = false;
    let wake = () => {};
    const notify = () => wake();
    const unsubscribe = this.#view.subscribe(notify);
    const burst = new Burst();
    const omitted = new OmittedOutputs(loadMessages, notify);
    signal?.addEventListener('abort', notify);
    this.#readers.add(notify);

    const end = (hasReachedEnd = false) => {
      if (hasEnded) return;
      hasEnded = true;
      if (!signal?.aborted) this.#finishedAttempt = attempt;
      signal?.removeEventListener('abort', notify);
      this.#readers.delete(notify);
      unsubscribe();
      omitted.cancel();
      wake();
      onEnd(hasReachedEnd);
    };

    /** Resolves to an error if the wait has reached its limit. @returns {Promise<Error | void>} */
    const nextChange = () =>
      new Promise((resolve) => {
        const limit = omitted.isLoading ? null : this.#waitLimit;
        const timer = limit ? setTimeout(() => resolve(limit.error), limit.ms) : undefined;
        wake = () => resolve(clearTimeout(timer));
      });

    /** @param {ReadableStreamDefaultController<UIMessageChunk>} controller */
    const pull = async (controller) => {
      await burst.yieldIfLong();
      while (!hasEnded) {
        const view = this.#view.get();
        if (delivered === 0) attempt = view.attempt;
        const isInterrupted = signal?.aborted || this.#isClosed || view.attempt !== attempt;
        // The events after a hole would not fit the chunks before it.
        const isReadable = !isInterrupted && view.status !== 'incomplete';
        if (isReadable && delivered < view.events.length) {
          const { chunk: event, next } = chunkAt(view.events, delivered);
          delivered = next;
          // Large transient data arrives in fragments of its JSON.
          const { fragment, isLast } = event.type === OMITTED ? Object(event.data) : {};
          fragments += fragment ?? '';
          if (fragment && !isLast) continue;
          const chunk = fragment ? JSON.parse(fragments) : event;
          fragments = '';
          onChunk(chunk);
          omitted.note(chunk);
          controller.enqueue(chunk);
          return;
        }
        // A stream expires soon after its answer is saved. A tab that was offline until then takes the ending from the route.
        const known = view.status === 'incomplete' ? this.#waitLimit?.error : undefined;
        const outcome = isInterrupted ? interruption('The answer is no longer read.') : (known ?? outcomeOf(view));
        const output = outcome === null && omitted.take();
        if (output) {
          controller.enqueue(output);
          return;
        }
        const error = outcome === undefined || (outcome === null && omitted.isLoading) ? await nextChange() : outcome;
        burst.reset();
        if (error === undefined) continue;
        this.#error = error;
        if (error) controller.error(error);
        else controller.close();
        end(isReadable && outcome !== undefined && delivered > 0);
      }
    };

    // Without a queue, an error cannot discard chunks that the SDK has not read yet.
    return new ReadableStream({ pull, cancel: () => end() }, { highWaterMark: 0 });
  }
}
