// Runs a claimed turn: passes the model's chunks to the stream, and saves the answer before the stream ends.
import { warn } from '../../backend/http.js';
import { randomId } from '../../backend/random-id.js';
import { SENDER } from '../../backend/stream-sender.js';
import { Draft } from './message.js';
import { substitutesFor } from './placeholder.js';
import { saveAnswer } from './save-answer.js';
import { COMPLETE, INTERRUPTED, STOPPED, failure, saveWritten } from './state.js';
import { Throttle } from './throttle.js';
import { Watchdog } from './watchdog.js';

/** @import { UIMessageChunk } from 'ai' */
/** @import { StreamSender } from '../../backend/stream-sender.js' */
/** @import { StreamWriter } from '../../backend/types.js' */
/** @import { Ending } from '../internal.js' */
/** @import { Settings } from './settings.js' */
/** @import { Row } from './row.js' */
/** @import { ChatTurn } from './types.js' */

// Long enough for the failover of a managed database. The stream's heartbeats keep the turn alive meanwhile.
const STORE_OUTAGE_SECONDS_MAX = 120;
const NOT_SAVED = failure('The answer could not be saved.');

export class Writer {
  #settings;
  #row;
  #stream;
  #input;
  #draft;
  #messageId;
  #hasStarted = false;

  /** @param {Settings} settings @param {Row} row @param {string} stream @param {Omit<ChatTurn, 'signal'>} input @param {string} messageId The id of a new answer. */
  constructor(settings, row, stream, input, messageId = randomId(16)) {
    this.#settings = settings;
    this.#row = row;
    this.#stream = stream;
    this.#input = input;
    this.#draft = new Draft(input.messages);
    this.#messageId = this.#draft.continuedId ?? messageId;
  }

  /** @param {AbortSignal} [cancelled] Interrupts the turn. */
  async write(cancelled) {
    /** @type {Ending} */
    let ending = STOPPED;
    try {
      // The stream gets no `task`, because a job's block runs even if its stream has already failed.
      await this.#settings.relay.stream(this.#stream, (out) => this.#block(out, cancelled));
    } catch (error) {
      warn(`The answer in ${this.#stream} has failed.`, error);
      ending = INTERRUPTED;
    }
    if (!this.#hasStarted) await this.#save(ending);
  }

  /** @param {StreamWriter} out @param {AbortSignal} [cancelled] */
  async #block(out, cancelled) {
    this.#hasStarted = true;
    /** @type {StreamSender} */
    const sender = Reflect.get(out, SENDER);
    /** A tool can ignore its signal, so the writer does not wait for it. @type {Promise<Ending>} */
    const interrupted = new Promise((resolve) => {
      out.signal.addEventListener('abort', () =>
        resolve(out.signal.reason?.reason === 'stopped' ? STOPPED : INTERRUPTED),
      );
    });
    const watchdog = new Watchdog(sender);
    const interrupt = () => sender.interrupt(cancelled?.reason);
    if (cancelled?.aborted) interrupt();
    else cancelled?.addEventListener('abort', interrupt);
    const throttle = new Throttle((chunk, bytes) => this.#send(out, sender, chunk, bytes));
    let cause;
    const wanted = await Promise.race([interrupted, this.#copyChunks(throttle, sender, watchdog.signal)]).catch(
      (error) => {
        cause = error;
        return failure();
      },
    );
    throttle.flush();
    cancelled?.removeEventListener('abort', interrupt);
    watchdog.end(wanted.isComplete);
    const ending = await this.#save(wanted);
    out.error = ending.error;
    out.signal.throwIfAborted();
    if (ending.error !== null) throw cause ?? new Error(ending.error);
  }

  /** @param {Throttle} throttle @param {StreamSender} sender @param {AbortSignal} signal @returns {Promise<Ending>} */
  async #copyChunks(throttle, sender, signal) {
    if (signal.aborted) return INTERRUPTED;
    // A stream sends one message per round trip, so their size limits its speed.
    sender.add((buffer) => buffer.allowEventBytes(this.#settings.maxChunkBytes));
    this.#add(throttle, { type: 'start' });
    const result = await this.#settings.run({ ...structuredClone(this.#input), signal });
    /** @type {Ending} */
    let ending = COMPLETE;
    for await (const chunk of 'toUIMessageStream' in result ? result.toUIMessageStream() : result) {
      // A model that is faster than the connection to wrs has to wait, or the buffer would overflow.
      await sender.waitForRoom();
      if (signal.aborted) break;
      // A tab can send again as soon as it sees an error, so errors wait for the save.
      if (chunk.type === 'error') ending = failure(chunk.errorText);
      else if (chunk.type === 'abort') ending = INTERRUPTED;
      else this.#add(throttle, chunk);
    }
    return ending;
  }

  /** @param {Throttle} throttle @param {UIMessageChunk} chunk */
  #add(throttle, chunk) {
    const json = JSON.stringify(chunk.type === 'start' ? { ...chunk, messageId: this.#messageId } : chunk);
    // The draft gets what tabs get, even if a tool returns a class instance or changes its output later.
    const copy = JSON.parse(json);
    this.#draft.add(copy);
    throttle.add(copy, Buffer.byteLength(json));
  }

  /** Returns how many bytes were sent. @param {StreamWriter} out @param {StreamSender} sender @param {UIMessageChunk} chunk @param {number} bytes */
  #send(out, sender, chunk, bytes) {
    const { maxChunkBytes } = this.#settings;
    const events = bytes > maxChunkBytes ? substitutesFor(chunk, bytes, maxChunkBytes) : [chunk];
    try {
      for (const event of events) out.event(event);
    } catch (error) {
      sender.interrupt(error);
    }
    return bytes > maxChunkBytes ? JSON.stringify(events).length : bytes;
  }

  /** Returns how the turn has ended. If nothing was saved, the next request takes the answer from the stream. @param {Ending} ending */
  async #save(ending) {
    try {
      const answer = await this.#draft.toMessage();
      return await saveAnswer(
        this.#row,
        saveWritten,
        { stream: this.#stream, answer, ending },
        STORE_OUTAGE_SECONDS_MAX,
      );
    } catch (error) {
      warn(`Cannot save the answer in ${this.#stream}.`, error);
      return NOT_SAVED;
    }
  }
}
