// Sends a stream's buffer while its block runs, watches the stream meanwhile, and interrupts the block when it must end.
import { now, sleep } from './clock.js';
import { warn } from './http.js';
import { StreamClosed } from './stream-channel.js';
import { StreamBuffer } from './stream-buffer.js';

/** @import { StreamChannel } from './stream-channel.js' */
/** @import { Options } from './options.js' */

const TEXT_INTERVAL_SECONDS = 0.05;
const PROGRESS_INTERVAL_SECONDS = 0.5;
// Readers report a stream as stalled after 30 seconds.
export const HEARTBEAT_SECONDS = 10;
// A writer that has made no request for this long checks whether it was stopped.
const CHECK_SECONDS = 1;
// A larger request would use up many seconds of a low `maxMessageRate`, or replace a short history at once.
const MESSAGES_PER_REQUEST = 10;

/** The key under which a block's `out` has its sender, for `chatRoute`. It is registered, because an application can load both builds of this package. */
export const SENDER = Symbol.for('wrs-client.stream-sender');

/** Both clocks, because the monotonic one stops while a machine is suspended, and the other can be set back. */
const readClocks = () => ({ monotonic: now(), wall: Date.now() });

export class StreamSender {
  #channel;
  #options;
  #buffer = new StreamBuffer();
  #interruption = new AbortController();
  /** Whether this is a job whose stream has already ended. It continues, and its output is discarded. */
  #isMuted = false;
  #isDraining = false;
  #sentAt = 0;
  #requestedAt = 0;
  /** When the last message that the server has confirmed was sent. */
  #confirmedAt = readClocks();
  #sending = Promise.resolve();
  #wake = () => {};
  #onRoom = () => {};

  /** @param {StreamChannel} channel @param {Options<'stream'>} options */
  constructor(channel, options) {
    this.#channel = channel;
    this.#options = options;
  }

  /** Aborted with the error that `write` throws from then on. */
  get signal() {
    return this.#interruption.signal;
  }

  /** For how many milliseconds readers may have seen no message. */
  get silenceMs() {
    return Math.max(now() - this.#confirmedAt.monotonic, Date.now() - this.#confirmedAt.wall);
  }

  /** Only the first interruption counts. @param {unknown} error */
  interrupt(error) {
    this.#interruption.abort(error);
    this.#wake();
    this.#onRoom();
  }

  /** Publishes the first message. Throws if the block must not run. */
  async start() {
    await this.#request(() => this.#channel.open(this.#options.task?.attempt ?? 1));
    await this.#send({});
    this.signal.throwIfAborted();
    this.#sending = this.#run();
  }

  /** @param {(buffer: StreamBuffer) => void} change */
  add(change) {
    this.signal.throwIfAborted();
    if (this.#isDraining) throw new Error('The block of the stream has ended.');
    const interval = this.#interval;
    change(this.#isMuted ? new StreamBuffer() : this.#buffer);
    if (this.#interval < interval) this.#wake();
  }

  /** Resolves when at least half of the buffer is free, or nothing more will be sent. Only one caller may wait at a time. */
  async waitForRoom() {
    while (this.#isActive && this.#buffer.isHalfFull) {
      await new Promise((resolve) => {
        this.#onRoom = () => resolve(undefined);
      });
    }
  }

  /** Accepts nothing more, and resolves when the rest is sent or cannot be sent. */
  drain() {
    this.#isDraining = true;
    this.#wake();
    return this.#sending;
  }

  /** Closes a drained stream as done. Throws the interruption, if there is one. @param {unknown} result */
  async finish(result) {
    await this.#send({ end: 'done', result });
    this.signal.throwIfAborted();
  }

  get #isActive() {
    return !this.signal.aborted && !this.#isMuted;
  }

  /** The seconds from the last message to the next. */
  get #interval() {
    const { interval } = this.#options;
    // Waiting would merge nothing more into the next message, and let the stream fall behind.
    if (this.#buffer.hasBacklog) return interval ?? 0;
    if (this.#buffer.hasOutput || this.#isDraining) return interval ?? TEXT_INTERVAL_SECONDS;
    return this.#buffer.hasProgress ? (interval ?? PROGRESS_INTERVAL_SECONDS) : HEARTBEAT_SECONDS;
  }

  async #run() {
    while (this.#isActive && (!this.#isDraining || this.#buffer.hasOutput || this.#buffer.hasProgress)) {
      const untilMessage = this.#sentAt + 1000 * this.#interval - now();
      const untilCheck = this.#requestedAt + 1000 * CHECK_SECONDS - now();
      if (untilMessage <= 0) await this.#send(...this.#take());
      else if (untilCheck <= 0) await this.#request(() => this.#channel.check());
      else await this.#pause(Math.min(untilMessage, untilCheck));
    }
  }

  /** The option `interval` separates any two messages, so they cannot share a request. */
  #take() {
    return this.#buffer.takeBatch(this.#options.interval ? 1 : MESSAGES_PER_REQUEST);
  }

  /** Ends early at `#wake`. @param {number} milliseconds */
  #pause(milliseconds) {
    const woken = new AbortController();
    this.#wake = () => woken.abort();
    return sleep(milliseconds / 1000, woken.signal);
  }

  /** @param {object[]} contents */
  async #send(...contents) {
    const sentAt = readClocks();
    this.#sentAt = sentAt.monotonic;
    await this.#request(async () => {
      await this.#channel.append(...contents);
      this.#confirmedAt = sentAt;
    });
    this.#onRoom();
  }

  /** Turns an error of `request` into an interruption, unless a job can continue without its stream. @param {() => Promise<void>} request */
  async #request(request) {
    if (!this.#isActive) return;
    this.#requestedAt = now();
    try {
      await request();
    } catch (error) {
      const isJob = Boolean(this.#options.task) || this.#options.lastAttempt !== undefined;
      if (isJob && error instanceof StreamClosed && ['done', 'failed', 'unknown'].includes(error.reason)) {
        this.#isMuted = true;
        warn(`${error.message} Its job runs without output.`);
      } else {
        this.interrupt(error);
      }
    }
  }
}
