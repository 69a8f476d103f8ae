// Runs a claimed turn: passes the model's chunks to the stream, and saves the answer before the stream ends.
import { warn } from '../../backend/http.js';
import { randomId } from '../../backend/random-id.js';
import { Draft } from './message.js';
import { placeholderOf } from './placeholder.js';
import { COMPLETE, INTERRUPTED, STOPPED, failure, saveWritten } from './state.js';

/** @import { UIMessageChunk } from 'ai' */
/** @import { StreamWriter } from '../../backend/types.js' */
/** @import { Ending } from '../internal.js' */
/** @import { Settings } from './settings.js' */
/** @import { Row } from './row.js' */
/** @import { ChatTurn } from './types.js' */

export class Writer {
  #settings;
  #row;
  #stream;
  #input;
  #draft;
  #messageId;
  #controller = new AbortController();
  /** @type {Ending | null} */
  #ending = null;
  #isSaved = false;

  /** @param {Settings} settings @param {Row} row @param {string} stream @param {Omit<ChatTurn, 'signal'>} input @param {string} messageId The id of a new answer. */
  constructor(settings, row, stream, input, messageId = randomId(16)) {
    this.#settings = settings;
    this.#row = row;
    this.#stream = stream;
    this.#input = input;
    this.#draft = new Draft(input.messages);
    this.#messageId = this.#draft.continuedId ?? messageId;
  }

  async write() {
    try {
      // The stream gets no `task`, because a job's block runs even if its stream has already failed.
      await this.#settings.relay.stream(this.#stream, (out) => this.#block(out));
    } catch (error) {
      warn(`The answer in ${this.#stream} has failed.`, error);
      this.#ending ??= INTERRUPTED;
    }
    // The block has not started, or its save has failed.
    if (!this.#isSaved) await this.#save(this.#ending ?? STOPPED);
  }

  /** @param {StreamWriter} out */
  async #block(out) {
    /** A tool can ignore its signal, so the writer does not wait for it. @type {Promise<Ending>} */
    const interrupted = new Promise((resolve) => {
      out.signal.addEventListener('abort', () => resolve(out.signal.reason?.reason === 'stopped' ? STOPPED : INTERRUPTED));
    });
    let cause;
    const ending = this.#ending = await Promise.race([interrupted, this.#copyChunks(out)]).catch((error) => {
      cause = error;
      return failure();
    });
    if (!ending.isComplete) this.#controller.abort();
    out.error = ending.error;
    await this.#save(ending);
    out.signal.throwIfAborted();
    if (ending.error !== null) throw cause ?? new Error(ending.error);
  }

  /** @param {StreamWriter} out @returns {Promise<Ending>} */
  async #copyChunks(out) {
    this.#add(out, { type: 'start' });
    const result = await this.#settings.run({ ...structuredClone(this.#input), signal: this.#controller.signal });
    /** @type {Ending} */
    let ending = COMPLETE;
    for await (const chunk of 'toUIMessageStream' in result ? result.toUIMessageStream() : result) {
      if (out.signal.aborted) break;
      // A tab can send again as soon as it sees an error, so errors wait for the save.
      if (chunk.type === 'error') ending = failure(chunk.errorText);
      else if (chunk.type === 'abort') ending = INTERRUPTED;
      else this.#add(out, chunk);
    }
    return ending;
  }

  /** @param {StreamWriter} out @param {UIMessageChunk} chunk */
  #add(out, chunk) {
    const json = JSON.stringify(chunk.type === 'start' ? { ...chunk, messageId: this.#messageId } : chunk);
    // The draft gets what tabs get, even if a tool returns a class instance or changes its output later.
    const copy = JSON.parse(json);
    this.#draft.add(copy);
    out.event(Buffer.byteLength(json) > this.#settings.maxChunkBytes ? placeholderOf(copy) : copy);
  }

  /** @param {Ending} ending */
  async #save(ending) {
    const answer = await this.#draft.toMessage();
    await this.#row.update((state) => saveWritten(state, this.#stream, answer, ending));
    this.#isSaved = true;
  }
}
