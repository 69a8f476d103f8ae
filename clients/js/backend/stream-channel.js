// The requests of one stream writer. It numbers the writer's messages, and finds out why a stream accepts no more.
import { splitCursor } from '../src/cursor.js';
import { toJson } from '../src/json.js';
import { publishOnce, relayError } from './delivery.js';
import { JsonLines, RelayError, channelPath } from './http.js';
import { randomId } from './random-id.js';

/** @import { Http } from './http.js' */
/** @import { StreamClosedReason } from './types.js' */
/** @typedef {{ data: { data: string }[], cursor: string, closed?: boolean, evicted?: number }} Tail The newest messages, newest first. */

// How many of the newest messages are searched for the number of an earlier attempt.
const ATTEMPT_SEARCH_MESSAGES = 10;
const WRITER_ID_BYTES = 9;

const EXPLANATIONS = {
  stopped: 'was stopped',
  done: 'is already done',
  failed: 'has already failed',
  unknown: 'is already closed',
  expired: 'has lost its messages: it has expired, was deleted, or its history was reset',
};

export class StreamClosed extends Error {
  name = 'StreamClosed';

  /** @param {string} [message] @param {ErrorOptions & { reason?: StreamClosedReason }} [options] */
  constructor(message, options) {
    super(message, options);
    this.reason = options?.reason ?? 'stopped';
  }
}

/** Other programs can publish anything to the channel. @param {{ data: string } | undefined} message @returns {Record<string, any>} */
function fieldsOf(message) {
  try {
    return JSON.parse(message?.data ?? '') ?? {};
  } catch {
    return {};
  }
}

/** @param {Tail} tail @returns {StreamClosedReason} */
function reasonOfClosed({ data, evicted }) {
  const { end } = fieldsOf(data[0]);
  if (end === 'done' || end === 'failed') return end;
  return evicted && !data.length ? 'unknown' : 'stopped';
}

/** Makes one request at a time. Its methods throw `StreamClosed` or `RelayError`. */
export class StreamChannel {
  #http;
  #name;
  #stop;
  #publisher;
  #writer = randomId(WRITER_ID_BYTES);
  #attempt = 1;
  #nextIndex = 0;
  #mayRead = true;
  #sendsSingly = false;
  /** The cursor of this writer's last message. @type {string | null} */
  #receipt = null;
  /** @type {StreamClosedReason | null} */
  #closedAs = null;

  /** `stop` ends the retries. @param {Http} http @param {string} name @param {AbortSignal} [stop] */
  constructor(http, name, stop) {
    this.#http = http;
    this.#name = name;
    this.#stop = stop;
    this.#publisher = http.publishers.borrow();
  }

  /** How someone else has closed the stream, if this writer has noticed it. */
  get closedAs() {
    return this.#closedAs;
  }

  /** Call it once no request is running. */
  release() {
    this.#http.publishers.giveBack(this.#publisher);
  }

  /** Chooses an attempt above those in the stream, so that readers replace their output. @param {number} attemptMin */
  async open(attemptMin) {
    this.#attempt = attemptMin;
    const tail = await this.#http
      .retry(() => this.#readTail(ATTEMPT_SEARCH_MESSAGES), { stop: this.#stop })
      .catch((error) => {
        // The first message meets the same problem, and its error explains it better.
        if (relayError(error).isTemporary) throw error;
        return null;
      });
    if (tail?.closed) throw this.#closed(reasonOfClosed(tail));
    for (const { attempt } of tail?.data.map(fieldsOf) ?? []) {
      if (Number.isSafeInteger(attempt)) this.#attempt = Math.max(this.#attempt, attempt + 1);
    }
  }

  /** Throws if the stream was closed or has lost messages. A read that fails is ignored, because the next message checks the same. */
  async check() {
    const tail = await this.#readTail(1).catch(relayError);
    if (tail && !(tail instanceof RelayError)) this.#checkTail(tail);
  }

  /** Publishes the next messages in one request. One with an `end` must be alone, and closes the stream. @param {object[]} contents */
  async append(...contents) {
    if (this.#sendsSingly && contents.length > 1) {
      for (const content of contents) await this.append(content);
      return;
    }
    const isEnd = 'end' in contents[0];
    const index = this.#nextIndex;
    const messages = contents.map((content, offset) => ({
      attempt: this.#attempt,
      writer: this.#writer,
      index: index + offset,
      ...content,
    }));
    const body = messages.length > 1 ? new JsonLines(messages) : messages[0];
    // A message that has failed may still be stored, so its index is not used again.
    this.#nextIndex += messages.length;
    let cursor;
    try {
      ({ cursor } = (
        await publishOnce(this.#http, this.#publisher, channelPath(this.#name, isEnd ? 'close' : 'messages'), body, {
          stop: this.#stop,
        })
      ).data);
    } catch (error) {
      // The limit on a message's size also applies to a whole request.
      if (relayError(error).status === 413 && contents.length > 1) {
        this.#nextIndex = index;
        this.#sendsSingly = true;
        await this.append(...contents);
        return;
      }
      if (relayError(error).code !== 'closed') throw error;
      const tail = await this.#http.retry(() => this.#readTail(1), { stop: this.#stop });
      const last = fieldsOf(tail?.data[0]);
      // An earlier attempt at this end was stored, and its response was lost.
      if (isEnd && last.writer === this.#writer && last.index === index) return;
      if (tail) this.#checkTail(tail);
      // Without the right to read, a stream that closes during its block has most likely been stopped.
      throw this.#closed(this.#receipt && !tail ? 'stopped' : 'unknown');
    }
    // A receipt has the number of the last message, and that of an end has the number after it.
    const first = splitCursor(cursor)[1] - Number(isEnd) - (messages.length - 1);
    if (first <= splitCursor(this.#receipt)[1]) throw this.#error('expired');
    this.#receipt = cursor;
  }

  /** Closes the stream without an end, so that readers see it as stopped. */
  async closeAsStopped() {
    await this.#http.request('POST', channelPath(this.#name, 'close'), undefined, { stop: this.#stop, inLoop: true });
  }

  /** Returns `null` if the token may only send. @param {number} limit @returns {Promise<Tail | null>} */
  async #readTail(limit) {
    if (!this.#mayRead) return null;
    try {
      const path = `${channelPath(this.#name, 'messages')}?order=newest&limit=${limit}`;
      return await this.#http.send('GET', path, undefined, { needs: 'data', inLoop: true });
    } catch (error) {
      if (relayError(error).status !== 403) throw error;
      this.#mayRead = false;
      return null;
    }
  }

  /** @param {Tail} tail */
  #checkTail(tail) {
    if (tail.closed) throw this.#closed(reasonOfClosed(tail));
    const [epoch, number] = splitCursor(tail.cursor);
    const [receiptEpoch, receiptNumber] = splitCursor(this.#receipt);
    // A new epoch alone is a failover. A lower number alone is a read from a node that lags behind.
    if (epoch !== receiptEpoch && number < receiptNumber) throw this.#error('expired');
  }

  /** @param {StreamClosedReason} reason */
  #closed(reason) {
    this.#closedAs = reason;
    return this.#error(reason);
  }

  /** @param {StreamClosedReason} reason */
  #error(reason) {
    return new StreamClosed(`The stream ${this.#name} ${EXPLANATIONS[reason]}.`, { reason });
  }
}

/** Closes a stream that is not closed yet: as failed if `options` has the field `error`. @param {Http} http @param {string} name @param {{ error?: unknown }} options */
export async function closeStream(http, name, options) {
  const path = channelPath(name, 'close');
  // An `error` that happens to be undefined must not turn a failure into a Stop, which would acknowledge the stream's job.
  const end = 'error' in options ? { end: 'failed', error: JSON.parse(toJson(options.error ?? null)) } : undefined;
  // A second close changes nothing, so it needs no key.
  await http.request('POST', path, end).catch((error) => {
    if (relayError(error).code !== 'closed') throw error;
  });
}
