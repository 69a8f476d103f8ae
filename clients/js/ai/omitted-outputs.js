// Takes the tool outputs that were too large for an answer's stream from the saved answer, before the SDK sees the end of that stream.
// Otherwise `onFinish` would get pending calls, and `sendAutomaticallyWhen` would not start the next step.
import { isToolCall } from './tool-calls.js';

/** @import { UIMessage, UIMessageChunk } from 'ai' */

/** The type of the transient chunk that stands for one that was too large. */
export const OMITTED = 'data-wrs-omitted';

export class OmittedOutputs {
  #loadMessages;
  #onLoad;
  #controller = new AbortController();
  /** @type {string | undefined} */
  #messageId;
  /** The calls whose latest chunk was omitted. @type {Set<string>} */
  #toolCallIds = new Set();
  /** @type {UIMessageChunk[]} */
  #loaded = [];
  #isLoading = false;

  /** @param {(signal: AbortSignal) => Promise<UIMessage[]>} loadMessages @param {() => void} onLoad */
  constructor(loadMessages, onLoad) {
    this.#loadMessages = loadMessages;
    this.#onLoad = onLoad;
  }

  get isLoading() {
    return this.#isLoading;
  }

  /** Call it with each chunk of the stream. @param {UIMessageChunk} chunk */
  note(chunk) {
    if (chunk.type === 'start') {
      this.#messageId = chunk.messageId;
    } else if ('toolCallId' in chunk) {
      this.#toolCallIds.delete(chunk.toolCallId);
    } else if (chunk.type === OMITTED && Object(chunk.data).toolCallId) {
      this.#toolCallIds.add(Object(chunk.data).toolCallId);
    }
  }

  /** Returns the next output, if one is loaded. The first call starts the load, so the answer must be saved by then. */
  take() {
    if (this.#toolCallIds.size && !this.#isLoading) this.#load();
    return this.#loaded.shift();
  }

  cancel() {
    if (this.#isLoading) this.#controller.abort();
  }

  async #load() {
    this.#isLoading = true;
    const messages = await this.#loadMessages(this.#controller.signal).catch((error) => {
      // The calls stay pending until the chat's next load.
      if (!this.#controller.signal.aborted) console.warn('wrs: cannot load the large outputs of an answer:', error);
      return [];
    });
    const calls = messages.find(({ id }) => id === this.#messageId)?.parts.filter(isToolCall) ?? [];
    for (const toolCallId of this.#toolCallIds) {
      // Some providers use the same ids in every step, and the SDK gives an output to the last call with its id.
      const call = calls.findLast((each) => each.toolCallId === toolCallId);
      if (call?.state === 'output-available') {
        this.#loaded.push({
          type: 'tool-output-available',
          toolCallId,
          output: structuredClone(call.output),
          preliminary: call.preliminary,
        });
      }
    }
    this.#toolCallIds.clear();
    this.#isLoading = false;
    this.#onLoad();
  }
}
