// Publishes messages in the order of the calls, for each channel.
//
// A channel has one request in flight. Messages that wait for it share the next request, so concurrent callers need few round trips.
// The batches of different channels that start together share a request too. Each keeps its own publisher and its own retries, so a
// channel that fails holds up no other. A response waits for the slowest store of its request, so namespaces never share one.
//
// A task of a full group must not hold up its channel. It moves to a batcher of its own group, which retries it. The group's later
// tasks follow it there for as long as that batcher has any, so they stay in order.
import { endOfIteration, now } from './clock.js';
import { Delivery, relayError, retryPending, sendAttempt } from './delivery.js';
import { JsonText, RelayError } from './http.js';
import { KEY_LENGTH_MAX, UNSETTLED_MAX } from './keys.js';

/** @import { Http } from './http.js' */
/** @import { Publisher } from './keys.js' */
/** @import { Receipt } from './types.js' */
/** @typedef {{ fields: string, size: number, hasKey: boolean, group?: string | number }} Message `fields` is JSON without its braces. */
/** @typedef {{ deliveries: ChannelDelivery[], room: number, window: number, isFailing: boolean, done: Promise<void> }} Batch */
/** @typedef {{ batches: ChannelDelivery[][], room: number, done: Promise<void> }} SharedRequest */

// The most that one channel sends per round trip. A server or a proxy with a lower limit responds with 413.
const BATCH_BYTES_MAX = 256 * 1024;
// Every server accepts a body of this size, whatever its maximum message size.
const SMALL_BODY_BYTES = 16 * 1024;
// A burst starts with small requests, which grow by this factor while they take less than this time. On a slow or shared link, a
// large one would time out, and a channel without a history would deliver its retry too.
const WINDOW_GROWTH_MAX = 4;
const WINDOW_MS = 2000;
// The server's limits for one request: 1,000 deliveries, and 16 times the maximum message size.
const DELIVERIES_MAX = 1000;
const COPIES_MAX = 16;
// What a request adds to the fields and the channel of a message.
const ENVELOPE_BYTES = KEY_LENGTH_MAX + '{,"key":"","channels":},'.length;
// A channel's id does not show its store, so it gets a request of its own. Beyond this many in one iteration, ids share to save sockets.
const SEPARATE_REQUESTS_MAX = 32;

/** The start of a channel's name up to its first colon, or `''` for an id. @param {string} channel */
const namespaceOf = (channel) => /^[^:]*:/.exec(channel)?.[0] ?? '';

/** @param {string} channel @param {string | number} [group] */
const quotaOf = (channel, group) => (group || group === 0 ? `${channel} ${group}` : channel);

/** What a message for one channel adds to a request. @param {{ message: Message, channel: string }} delivery */
export const sizeOf = ({ message, channel }) =>
  message.size + Buffer.byteLength(JSON.stringify([channel])) + ENVELOPE_BYTES;
const totalSize = (/** @type {ChannelDelivery[]} */ deliveries) =>
  deliveries.reduce((sum, delivery) => sum + sizeOf(delivery), 0);

/**
 * Encodes a message once, for its size and for all its attempts.
 * @param {{ key?: string, group?: string | number, [field: string]: unknown }} message @returns {Message}
 */
export function encodeMessage(message) {
  const fields = JSON.stringify(message).slice(1, -1);
  return {
    fields,
    size: Buffer.byteLength(fields),
    hasKey: message.key !== undefined,
    group: message.group,
  };
}

/** @extends {Delivery<Receipt>} */
export class ChannelDelivery extends Delivery {
  /** Lets the caller continue before the rest of the batch has ended. @type {((value?: unknown) => void) | undefined} */
  release;
  /** Set once the batcher of a full group has taken over. Resolves to the finished delivery. @type {Promise<ChannelDelivery> | undefined} */
  moved;

  /** @param {Message} message @param {string} channel @param {ChannelDelivery} [earlier] */
  constructor(message, channel, earlier) {
    super(earlier);
    this.message = message;
    this.channel = channel;
  }

  get isPending() {
    return !this.moved && super.isPending;
  }

  /** Deliveries with the same value count towards the same `groupSize`. A user's tasks without a group share one. */
  get quota() {
    return quotaOf(this.channel, this.message.group);
  }

  /** @param {Publisher} publisher */
  ensureKey(publisher) {
    if (!this.message.hasKey) this.message.fields += `,"key":"${publisher.nextKey()}"`;
    this.message.hasKey = true;
  }
}

export class Batcher {
  #http;
  /** The newest unfinished batch of each channel. @type {Map<string, Batch>} */
  #newest = new Map();
  /** The requests that further batches can still join, by namespace or id. @type {Map<string, SharedRequest>} */
  #open = new Map();
  /** The limit for a batch's requests. It is halved when one is too large. */
  #bodyBytesMax = BATCH_BYTES_MAX;
  /** The batchers of full groups and their unfinished deliveries, by `quota`. @type {Map<string, { batcher: Batcher, count: number }>} */
  #fullGroups = new Map();
  #isForOneGroup;

  /** @param {Http} http */
  constructor(http, isForOneGroup = false) {
    this.#http = http;
    this.#isForOneGroup = isForOneGroup;
  }

  /** Returns a receipt or an error for each channel. @param {string[]} channels @param {Message | Promise<Message>} message */
  async publish(channels, message) {
    const deliveries = await Promise.all(
      groupByNamespace(channels).map((group) => this.publishInNamespace(group, copy(message))),
    );
    const outcomes = new Map(deliveries.flat().map(({ channel, outcome }) => [channel, outcome]));
    return new Map(channels.map((channel) => [channel, outcomes.get(channel)]));
  }

  /** Resolves when the earlier publishes to `channel` have ended. @param {string} channel */
  async flush(channel) {
    await this.#newest.get(channel)?.done.catch(() => {});
  }

  /**
   * Calls `send` after the earlier publishes to the channels of `targets`, and makes the later ones wait for it. Of the tasks that wait
   * for a full group, only those of the groups in `targets` come first.
   * @template T @param {{ channel: string, group?: string }[]} targets @param {() => Promise<T>} send
   */
  async inTurn(targets, send) {
    const channels = [...new Set(targets.map(({ channel }) => channel))];
    const flushFullGroups = () =>
      targets.flatMap(
        ({ channel, group }) => this.#fullGroups.get(quotaOf(channel, group))?.batcher.flush(channel) ?? [],
      );
    const result = Promise.all(channels.map((channel) => this.flush(channel)))
      .then(() => Promise.all(flushFullGroups()))
      .then(send);
    const end = () => {
      for (const channel of channels) if (this.#newest.get(channel) === turn) this.#newest.delete(channel);
    };
    /** @type {Batch} */
    const turn = { deliveries: [], room: 0, window: SMALL_BODY_BYTES, isFailing: false, done: result.then(end, end) };
    for (const channel of channels) this.#newest.set(channel, turn);
    return result;
  }

  /**
   * Publishes to channels of one namespace, and returns the finished deliveries.
   * @param {string[]} channels @param {Message | Promise<Message>} message @param {ChannelDelivery} [earlier] The delivery that has moved here.
   * @returns {Promise<ChannelDelivery[]>}
   */
  async publishInNamespace(channels, message, earlier) {
    const size = 'then' in message || channels.length !== 1 ? Infinity : sizeOf({ message, channel: channels[0] });
    const newest = this.#newest.get(channels[0]);
    const batch =
      newest && size <= newest.room && newest.deliveries.length < UNSETTLED_MAX
        ? newest
        : this.#enqueue(channels, message);
    batch.room -= size;
    const ready = 'then' in message ? await message : message;
    const deliveries = channels.map((channel) => new ChannelDelivery(ready, channel, earlier));
    for (const delivery of deliveries) batch.deliveries.push(delivery);
    await new Promise((resolve, reject) => {
      // A message for several channels has a batch to itself.
      if (deliveries.length === 1) deliveries[0].release = resolve;
      batch.done.then(resolve, reject);
    });
    return deliveries.some(({ moved }) => moved)
      ? Promise.all(deliveries.map((each) => each.moved ?? each))
      : deliveries;
  }

  /** @param {string[]} channels @param {Message | Promise<Message>} firstMessage */
  #enqueue(channels, firstMessage) {
    const batch = /** @type {Batch} */ ({
      deliveries: /** @type {ChannelDelivery[]} */ ([]),
      room: BATCH_BYTES_MAX,
      window: SMALL_BODY_BYTES,
      isFailing: false,
    });
    batch.done = this.#run(batch, channels, firstMessage);
    return batch;
  }

  /** Queues a batch, and delivers it after the earlier ones. @param {Batch} batch @param {string[]} channels @param {Message | Promise<Message>} firstMessage */
  async #run(batch, channels, firstMessage) {
    const queued = now();
    /** @type {Batch[]} */
    const earlier = [];
    for (const channel of channels) {
      const newest = this.#newest.get(channel);
      if (newest) earlier.push(newest);
      this.#newest.set(channel, batch);
    }
    // Even with nothing to wait for, the calls of this tick must be able to join.
    await (earlier.length || 'then' in firstMessage
      ? Promise.allSettled([firstMessage, ...earlier.map(({ done }) => done)])
      : null);
    const size = BATCH_BYTES_MAX - batch.room;
    batch.room = 0;
    batch.isFailing = earlier.some(({ isFailing }) => isFailing);
    batch.window = earlier[0]?.window ?? batch.window;
    try {
      await this.#deliverInWindows(batch, size, queued);
    } finally {
      for (const channel of channels) if (this.#newest.get(channel) === batch) this.#newest.delete(channel);
    }
  }

  /** Delivers as many bytes at a time as the link has recently carried in `WINDOW_MS`. @param {Batch} batch @param {number} size @param {number} queued */
  async #deliverInWindows(batch, size, queued) {
    const isWhole = size <= batch.window || size > BATCH_BYTES_MAX;
    const rest = [...batch.deliveries];
    while (rest.length) {
      const part = isWhole ? rest.splice(0) : takeBytes(rest, batch.window);
      const bytes = isWhole ? size : totalSize(part);
      const startedAt = now();
      // During an outage, the time in the queue counts as time spent retrying.
      await this.#deliver(part, bytes, batch.isFailing ? queued : startedAt);
      if (rest.length) for (const { release } of part) release?.();
      batch.isFailing = part.some(
        ({ outcome, moved }) => !moved && outcome instanceof RelayError && outcome.isTemporary,
      );
      // A quick refusal says nothing about the link, and the size of a list is not known.
      const carried = batch.isFailing || bytes === Infinity ? 0 : (bytes * WINDOW_MS) / (now() - startedAt);
      batch.window = Math.max(SMALL_BODY_BYTES, Math.min(carried, batch.window * WINDOW_GROWTH_MAX, BATCH_BYTES_MAX));
    }
  }

  /** Gives each delivery its outcome. @param {ChannelDelivery[]} deliveries @param {number} size @param {number} since */
  async #deliver(deliveries, size, since) {
    deliveries = this.#moveFullGroups(deliveries);
    const publisher = this.#http.publishers.borrow();
    for (const delivery of deliveries) delivery.ensureKey(publisher);
    /** @type {number | undefined} */
    let progressAt = since;
    const attempt = async (/** @type {ChannelDelivery[]} */ pending) => {
      const isFirst = pending[0].outcome === undefined;
      if (size > BATCH_BYTES_MAX) {
        for (const part of split(pending)) await this.#send([part]);
      } else if (size > SMALL_BODY_BYTES) {
        // The server stores the resent tasks of a group one by one, so a large retry could time out again.
        await this.#sendInParts(pending, isFirst ? size : SMALL_BODY_BYTES, () => releaseFinished(deliveries));
        if (!isFirst && !(pending[0].outcome instanceof RelayError)) progressAt = now();
      } else {
        // A retry goes alone, because its `resent` would apply to the whole request.
        await (isFirst ? this.#share(pending, size) : this.#send([pending]));
      }
      if (size > SMALL_BODY_BYTES && pending.some(({ isPending }) => isPending)) releaseFinished(deliveries);
    };
    try {
      // A full queue accepts a large batch bit by bit, so the time for its retries counts from its last progress.
      while (progressAt !== undefined) {
        const options = { since: progressAt };
        progressAt = undefined;
        await retryPending(this.#http, deliveries, attempt, options);
      }
    } finally {
      // The next borrower would let the server forget the keys that a full group's batcher still retries.
      if (!deliveries.some(({ moved }) => moved)) this.#http.publishers.giveBack(publisher);
    }
  }

  /** Makes the first attempt at a batch, with the others that start in this iteration of the event loop. @param {ChannelDelivery[]} deliveries @param {number} size */
  #share(deliveries, size) {
    const [{ channel }] = deliveries;
    const scope = namespaceOf(channel) || (this.#open.size < SEPARATE_REQUESTS_MAX ? channel : '');
    let open = this.#open.get(scope);
    if (!open || size > open.room) {
      /** @type {SharedRequest} */
      const request = {
        batches: [],
        room: SMALL_BODY_BYTES,
        done: endOfIteration().then(() => {
          if (this.#open.get(scope) === request) this.#open.delete(scope);
          return this.#send(request.batches);
        }),
      };
      this.#open.set(scope, request);
      open = request;
    }
    open.batches.push(deliveries);
    open.room -= size;
    return open.done;
  }

  /** Makes one attempt, in one request. @param {ChannelDelivery[][]} batches @param {() => void} [betweenParts] */
  async #send(batches, betweenParts) {
    batches = batches.map((batch) => this.#moveFullGroups(batch)).filter(({ length }) => length);
    if (!batches.length) return;
    const deliveries = batches.length === 1 ? batches[0] : batches.flat();
    const isOneMessage = deliveries.every(({ message }) => message === deliveries[0].message);
    const messages = isOneMessage
      ? addressed(
          deliveries[0].message,
          deliveries.map(({ channel }) => channel),
        )
      : deliveries.map(({ message, channel }) => addressed(message, [channel])).join();
    try {
      const results = await sendBatch(this.#http, messages, deliveries);
      for (const [index, delivery] of deliveries.entries()) {
        if (results[index].code === 'group-full') this.#onGroupFull(delivery);
      }
      this.#moveFullGroups(deliveries);
    } catch (caught) {
      const error = relayError(caught);
      if (isOneMessage || !isDivisible(error)) for (const delivery of deliveries) delivery.record(error);
      else if (batches.length > 1) await Promise.all(batches.map((batch) => this.#send([batch])));
      else await this.#sendSmaller(deliveries, error, betweenParts);
    }
  }

  /** @param {ChannelDelivery} delivery */
  #onGroupFull({ quota, isPending }) {
    if (this.#isForOneGroup || !isPending || this.#fullGroups.has(quota)) return;
    this.#fullGroups.set(quota, { batcher: new Batcher(this.#http, true), count: 0 });
  }

  /** Passes the pending tasks of full groups to their batchers, and returns the others. @param {ChannelDelivery[]} deliveries */
  #moveFullGroups(deliveries) {
    if (!this.#fullGroups.size) return deliveries;
    for (const delivery of deliveries) {
      const group = this.#fullGroups.get(delivery.quota);
      if (!group || !delivery.isPending) continue;
      group.count += 1;
      delivery.moved = group.batcher
        .publishInNamespace([delivery.channel], { ...delivery.message }, delivery)
        .then(([finished]) => finished)
        .finally(() => --group.count || this.#fullGroups.delete(delivery.quota));
    }
    return deliveries.filter(({ moved }) => !moved);
  }

  /**
   * Divides the messages of one channel, after their request was refused as a whole.
   * @param {ChannelDelivery[]} deliveries @param {RelayError} error @param {() => void} [betweenParts]
   */
  async #sendSmaller(deliveries, error, betweenParts) {
    const half = totalSize(deliveries) / 2;
    await this.#sendInParts(deliveries, half, betweenParts);
    // If a message was too large by itself, the response says nothing about the limit for a request.
    const isBodyLimit =
      error.status === 413 &&
      !deliveries.some(({ outcome }) => outcome instanceof RelayError && outcome.status === 413);
    if (isBodyLimit) this.#bodyBytesMax = Math.min(this.#bodyBytesMax, Math.max(half, SMALL_BODY_BYTES));
  }

  /**
   * Sends the messages of one channel in consecutive requests, until one needs a retry.
   * @param {ChannelDelivery[]} deliveries @param {number} bytesMax @param {() => void} [betweenParts]
   */
  async #sendInParts(deliveries, bytesMax, betweenParts) {
    const rest = [...deliveries];
    while (rest.length) {
      const part = takeBytes(rest, Math.min(bytesMax, this.#bodyBytesMax));
      // The previous connection is free again by then. A new one would start with a small congestion window.
      await endOfIteration();
      await this.#send([part], betweenParts);
      if (rest.length) betweenParts?.();
      const failed = part.find(({ isPending }) => isPending);
      if (failed) {
        for (const delivery of rest.splice(0)) delivery.record(heldBack('channel', relayError(failed.outcome)));
      }
    }
  }
}

/** Removes the first deliveries that fit into `room`, and at least one. @param {ChannelDelivery[]} deliveries @param {number} room */
function takeBytes(deliveries, room) {
  const end = deliveries.findIndex((delivery, index) => (room -= sizeOf(delivery)) < 0 && index > 0);
  return deliveries.splice(0, end < 0 ? deliveries.length : end);
}

/** Stops at the first pending delivery, because a program may await only its last call before it exits. @param {ChannelDelivery[]} deliveries */
function releaseFinished(deliveries) {
  for (const { isPending, release } of deliveries) {
    if (isPending) return;
    release?.();
  }
}

/** The error of a message that was not sent. @param {string} scope @param {RelayError} cause */
export function heldBack(scope, { message, status, code, retryAfter, group }) {
  return Object.assign(
    new RelayError(`An earlier message of the ${scope} has failed: ${message}`, status, code, retryAfter),
    { isUncertain: false, group },
  );
}

/** Whether a request was refused as a whole, for its size or by a proxy, so that its parts may be accepted. @param {RelayError} error */
export const isDivisible = ({ status }) => status === 400 || status === 413;

/**
 * Makes one attempt, and records and returns its results. An invalid message fails alone.
 * @param {Http} http @param {string} messages @param {ChannelDelivery[]} deliveries
 */
export async function sendBatch(http, messages, deliveries) {
  const body = new JsonText(`{"messages":[${messages}]}`);
  const { data } = await sendAttempt(http, '/messages', body, deliveries, { query: '&errors=each' });
  for (const [index, delivery] of deliveries.entries()) delivery.record(readResult(delivery, data[index]));
  return data;
}

/** @param {ChannelDelivery} delivery @param {any} result */
function readResult({ channel }, result) {
  const { status, code, detail, retryAfter, cursor = null, clients = 0, group = null } = result;
  if (status >= 300) {
    const text = `The message for ${channel} failed: ${detail ?? code ?? status}`;
    return Object.assign(new RelayError(text, status, code, retryAfter), { group });
  }
  if (result.repeated) return { cursor, clients, isRepeat: true };
  return { cursor, clients };
}

/** Each namespace needs a copy, which gets its key from the publisher of its own batch. @param {Message | Promise<Message>} message */
const copy = (message) => ('then' in message ? message.then((ready) => ({ ...ready })) : { ...message });

/** @param {Message} message @param {string[]} channels */
export const addressed = ({ fields }, channels) => `{${fields},"channels":${JSON.stringify(channels)}}`;

/** @param {string[]} channels */
function groupByNamespace(channels) {
  /** @type {Map<string, string[]>} */
  const groups = new Map();
  for (const channel of channels) {
    const namespace = namespaceOf(channel);
    const group = groups.get(namespace) ?? [];
    group.push(channel);
    groups.set(namespace, group);
  }
  return [...groups.values()];
}

/** Divides deliveries into requests that the server accepts. @param {ChannelDelivery[]} deliveries */
function* split(deliveries) {
  const { message } = deliveries[0];
  const copies = Math.floor((COPIES_MAX * SMALL_BODY_BYTES) / message.size);
  const count =
    message === deliveries.at(-1)?.message ? Math.min(Math.max(copies, COPIES_MAX), DELIVERIES_MAX) : DELIVERIES_MAX;
  for (let start = 0; start < deliveries.length; start += count) yield deliveries.slice(start, start + count);
}
