// Publishes a list of different messages, in order for each channel.
//
// The server tries every message of a request, whatever has become of the earlier ones. So the order is kept between requests: a channel
// gets further messages only when its earlier ones are stored. The batcher cannot do that, because its callers are unrelated.
import { ChannelDelivery, addressed, heldBack, isDivisible, sendBatch, sizeOf } from './batcher.js';
import { now } from './clock.js';
import { relayError } from './delivery.js';
import { RelayError } from './http.js';
import { UNSETTLED_MAX } from './keys.js';
import { summarize, toMessage } from './messages.js';
import { ForeignResponse } from './responses.js';

/** @import { Http } from './http.js' */
/** @import { Item } from './messages.js' */
/** @import { Span } from './tracing.js' */

// A server or a proxy with a lower limit responds with 413.
const BODY_BYTES_MAX = 64 * 1024;

/** @param {ChannelDelivery} delivery */
const isStored = ({ outcome }) => Boolean(outcome) && !(outcome instanceof RelayError);

/** Delivers messages in rounds. A round sends all that it can, and skips the rest of a channel once one of its messages fails. */
class ListSender {
  #http;
  #unstored;
  /** The limit for a request. It is halved when one is refused as a whole. */
  #countMax = UNSETTLED_MAX;
  #progressAt = now();
  /** The error of a request that has reached no working server, and has therefore ended the latest round. @type {RelayError | undefined} */
  #outage;

  /** @param {Http} http @param {ChannelDelivery[]} deliveries */
  constructor(http, deliveries) {
    this.#http = http;
    this.#unstored = deliveries;
  }

  /** Gives each delivery its outcome. */
  async deliver() {
    let error = await this.#round();
    // A full queue accepts a long list bit by bit, so the time for retries counts from the last progress.
    while (error) error = await this.#retryUntilProgress(error);
    /** @type {Map<string, RelayError>} */
    const causes = new Map();
    for (const delivery of this.#unstored) {
      const cause = causes.get(delivery.channel);
      if (!delivery.outcome) delivery.record(heldBack(cause ? 'channel' : 'list', relayError(cause ?? this.#outage)));
      else if (!cause) causes.set(delivery.channel, relayError(delivery.outcome));
    }
  }

  /** Returns the error to wait for, unless the list is finished or its retries have ended. @param {RelayError} last */
  async #retryUntilProgress(last) {
    const count = this.#unstored.length;
    // Throwing the last error first makes the retries start with a backoff.
    const earlier = [last];
    const attempt = async () => {
      const error = earlier.pop() ?? (await this.#round());
      if (error && this.#unstored.length === count) throw error;
      return error;
    };
    return this.#http.retry(attempt, { since: this.#progressAt }).catch((error) => void relayError(error));
  }

  /** Returns the error to wait for, if another round is needed. */
  async #round() {
    const rest = this.#pending().reverse();
    /** @type {Set<string>} */
    const stopped = new Set();
    this.#outage = undefined;
    for (let batch; !this.#outage && (batch = this.#take(rest, stopped)).length;) {
      if (!(await this.#send(batch))) {
        this.#countMax = Math.floor(batch.length / 2);
        rest.push(...batch.reverse());
        continue;
      }
      for (const delivery of batch) if (!isStored(delivery)) stopped.add(delivery.channel);
      if (batch.some(isStored)) this.#progressAt = now();
    }
    this.#unstored = this.#unstored.filter((delivery) => !isStored(delivery));
    /** @type {RelayError | undefined} */
    let slowest;
    for (const { outcome = this.#outage } of this.#pending()) {
      if (outcome instanceof RelayError && outcome.retryAfter > (slowest?.retryAfter ?? -1)) slowest = outcome;
    }
    return slowest;
  }

  /** Omits each channel from its first final failure on. */
  #pending() {
    const failed = new Set();
    return this.#unstored.filter(({ channel, isPending }) => {
      if (!isPending) failed.add(channel);
      return !failed.has(channel);
    });
  }

  /**
   * Removes the deliveries of the next request from the end of `rest`, and those that are skipped on the way.
   * @param {ChannelDelivery[]} rest @param {Set<string>} stopped
   */
  #take(rest, stopped) {
    const batch = [];
    let room = BODY_BYTES_MAX;
    for (let next; batch.length < this.#countMax && (next = rest.at(-1)); rest.pop()) {
      // Its time for retries can end during a round.
      if (!next.isPending) stopped.add(next.channel);
      if (stopped.has(next.channel)) continue;
      room -= sizeOf(next);
      if (room < 0 && batch.length) break;
      batch.push(next);
    }
    return batch;
  }

  /** Makes one attempt. Returns false if the request must be divided, in which case nothing was published. @param {ChannelDelivery[]} batch */
  async #send(batch) {
    const publisher = this.#http.publishers.borrow();
    for (const delivery of batch) delivery.ensureKey(publisher);
    try {
      await sendBatch(this.#http, batch.map(({ message, channel }) => addressed(message, [channel])).join(), batch);
    } catch (caught) {
      const error = relayError(caught);
      if (batch.length > 1 && isDivisible(error)) return false;
      for (const delivery of batch) delivery.record(error);
      if (error.isTemporary && (!error.status || error instanceof ForeignResponse)) this.#outage = error;
      // This message, and not the size of the requests, was the reason to divide them.
      if (batch.length === 1 && !error.isTemporary) this.#countMax = UNSETTLED_MAX;
    }
    // The next borrower would let the server forget the keys that are still retried.
    if (!batch.some(({ isPending }) => isPending)) this.#http.publishers.giveBack(publisher);
    return true;
  }
}

/** Resolves to the result of each item, or rejects with the first error. @param {Http} http @param {Item[]} items @param {Span} [span] */
export async function publishMany(http, items, span) {
  const deliveries = [];
  for (const { channel, content, options } of items) {
    const message = await toMessage(content, options, span);
    // Each copy gets its own key.
    deliveries.push([...new Set([channel].flat())].map((each) => new ChannelDelivery({ ...message }, each)));
  }
  await new ListSender(http, deliveries.flat()).deliver();
  const results = deliveries.map((own, index) => {
    const { channel } = items[index];
    if (!Array.isArray(channel)) return own[0].outcome;
    return summarize(channel, new Map(own.map((each) => [each.channel, each.outcome])));
  });
  const failure = results.find((result) => result instanceof RelayError);
  if (!failure) return results;
  const isInvalid = failure.status === 400 || failure.status === 413;
  if (isInvalid) failure.message = `messages[${results.indexOf(failure)}]: ${failure.message}`;
  // The list contains this error, so an enumerable property would make `JSON.stringify` throw.
  throw Object.defineProperty(failure, 'results', { value: results, enumerable: false });
}
