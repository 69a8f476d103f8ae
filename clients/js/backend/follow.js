// Follows a channel or a wildcard across lost connections, and keeps the occupancy of a feed current.
import { now, sleep } from './clock.js';
import { createEvent, parseEvent } from './events.js';
import { Backoff, RelayError, channelPath, temporary, warn, warnOfRetry } from './http.js';

/** @import { Http } from './http.js' */
/** @import { Event, History, Occupancy } from './types.js' */

// A third of the read timeout, which therefore detects a dead connection.
const HEARTBEAT = '5s';
const OCCUPANCY_PAGE = '1000';
const FINAL_CODES_FROM = 4400;
const STREAM_CLOSED = 4410;
const HISTORY_PAGE = '1000';

/** A signal that is aborted by the caller's `stop`, or at the end of the iteration. */
class Ending {
  #controller = new AbortController();
  signal = this.#controller.signal;

  /** @param {AbortSignal} [stop] */
  constructor(stop) {
    if (stop?.aborted) this.end();
    else stop?.addEventListener('abort', () => this.end(), { signal: this.signal });
  }

  end() {
    this.#controller.abort();
  }
}

/**
 * Adds `open`, which connects before the first iteration, and gives up like any request.
 * @param {Http} http @param {string} channel @param {{ since: string, stop?: AbortSignal, resync?: boolean }} options
 */
export function follow(http, channel, options) {
  let openBy = Infinity;
  const ending = new Ending(options.stop);
  const source = receive(http, channel, { ...options, stop: ending.signal }, () => openBy);
  /** @type {Promise<IteratorResult<Event | null, void>> | undefined} */
  let first;
  const start = () => (first ??= source.next());
  const events = (async function* iterate() {
    try {
      for (let next = await start(); !next.done; next = await source.next()) if (next.value) yield next.value;
    } finally {
      ending.end();
      await source.return();
    }
  })();
  const end = events.return.bind(events);
  const subscription = Object.assign(events, {
    open: async () => {
      openBy = now() + http.retryFor * 1000;
      await start().catch((error) => {
        ending.end();
        throw error;
      });
      return subscription;
    },
    return: () => {
      // `return` waits for a pending `next`. And a generator that has not started skips its `finally`.
      ending.end();
      return end().finally(() => source.return());
    },
  });
  return subscription;
}

/**
 * Yields null once it is subscribed. With `resync`, adds such an event at the start and after every gap in the channel itself.
 * @param {Http} http @param {string} channel @param {{ since: string, stop?: AbortSignal, resync?: boolean }} options
 * @param {() => number} openBy When to give up if it has not yet subscribed.
 * @returns {AsyncGenerator<Event | null, void>}
 */
async function* receive(http, channel, { since, stop, resync }, openBy) {
  // A feed, which is read with `resync`, is always one channel.
  const isWildcard = !resync && channel.includes('*');
  const path = isWildcard ? `/stream?channels=${encodeURIComponent(channel)}&` : `${channelPath(channel, 'stream')}?`;
  let backoff = new Backoff();
  /** @type {string | null} */
  let cursor = null;
  let hasOpened = false;
  while (!stop?.aborted) {
    const query = new URLSearchParams({ since: cursor ?? since, heartbeat: HEARTBEAT });
    let isTranslated = false;
    try {
      for await (const frame of http.stream(path + query, stop)) {
        if (stop?.aborted) return;
        if ('cursor' in frame && !isWildcard) cursor = frame.cursor;
        // After a failover of its engine, a relay sends all stored messages again. The translated cursor skips those that were read.
        isTranslated = 'translated' in frame;
        if (isTranslated) cursor = frame.translated;
        const isFirst = frame.event === 'open' && !hasOpened;
        let isGap = frame.event === 'gap' || frame.resume === 'gap';
        let { lost } = frame;
        if (!frame.event) {
          yield logged(channel, parseEvent(frame));
        } else if (frame.event === 'open') {
          // Without a cursor, nobody knows what was published meanwhile.
          if (hasOpened && cursor === null) [isGap, lost] = [true, null];
          else if (frame.evicted && !isGap) [isGap, lost] = [true, frame.evicted];
          [backoff, hasOpened] = [new Backoff(), true];
          if (isFirst) yield null;
        } else if (frame.event === 'synced') {
          yield createEvent('synced', { truncated: frame.truncated });
        } else if (frame.event === 'removed') {
          yield createEvent('removed', { channel: frame.channel });
        } else if (frame.event === 'close' && frame.code === STREAM_CLOSED) {
          yield createEvent('closed', { cursor });
          return;
        } else if (frame.event === 'close') {
          throw new RelayError(
            `The server closed the subscription with code ${frame.code}.`,
            frame.code >= FINAL_CODES_FROM ? frame.code - 4000 : 503,
          );
        }
        if (isGap) yield logged(channel, createEvent('gap', { cursor, lost }));
        if (resync && (isFirst || isGap)) yield createEvent('resync', { cursor });
        if (isTranslated) break;
      }
      if (!isTranslated) throw new RelayError('The server ended the stream.', 0, 'no-response');
    } catch (caught) {
      const error = temporary(caught);
      if (stop?.aborted) return;
      const delay = backoff.after(error);
      if (!hasOpened && now() + delay * 1000 > openBy()) throw error;
      warnOfRetry(`Reconnecting to ${channel}`, error);
      await sleep(delay, stop);
    }
  }
}

/** @param {string} channel @param {Event} event */
function logged(channel, event) {
  if (event.kind === 'gap') warn(`Missed ${event.lost ?? 'some'} messages of ${event.source?.channel ?? channel}.`);
  return event;
}

/** @param {Http} http @param {string} channel @param {string} since @returns {Promise<History>} */
export async function loadHistory(http, channel, since) {
  /** @type {Event[]} */
  const messages = [];
  let hasGap = false;
  const query = new URLSearchParams({ since, limit: HISTORY_PAGE });
  for (;;) {
    const path = `${channelPath(channel, 'messages')}?${query}`;
    const page = await http.request('GET', path, undefined, { needs: 'data' }).catch((error) => {
      // The cursor is the end of a closed stream.
      if (error.code === 'closed') return { data: [], closed: true };
      throw error;
    });
    hasGap ||= page.resume === 'gap' || page.evicted > 0;
    if (page.translated) {
      // This page starts with messages from before the cursor.
      query.set('since', page.translated);
      continue;
    }
    messages.push(...page.data.map(parseEvent));
    // Not enumerable, so that the result still equals a plain array.
    if (!page.more) {
      return /** @type {History} */ (
        Object.defineProperties(messages, { hasGap: { value: hasGap }, isClosed: { value: Boolean(page.closed) } })
      );
    }
    query.set('since', page.cursor);
  }
}

/** @param {Http} http @param {string} feed @param {{ stop?: AbortSignal, inLoop?: boolean }} [options] */
export async function loadOccupancy(http, feed, options) {
  /** @type {Occupancy} */
  const occupancy = new Map();
  const query = new URLSearchParams({ limit: OCCUPANCY_PAGE });
  for (;;) {
    const page = await http.request('GET', `${channelPath(feed, 'occupancy')}?${query}`, undefined, {
      ...options,
      needs: 'data',
    });
    for (const { channel, user, info = null } of page.data) {
      const users = occupancy.get(channel) ?? new Map();
      occupancy.set(channel, user === null ? users : users.set(user, info));
    }
    if (page.next === null) return occupancy;
    query.set('after', page.next);
  }
}

export class Feed {
  #http;
  #name;
  #options;
  /** @type {ReturnType<typeof follow> | undefined} */
  #opened;
  /** @type {Occupancy} */
  #occupancy = new Map();

  /** @param {Http} http @param {string} name @param {{ since: string, stop?: AbortSignal }} options */
  constructor(http, name, options) {
    this.#http = http;
    this.#name = name;
    this.#options = options;
  }

  get occupancy() {
    return this.#occupancy;
  }

  async open() {
    await (this.#opened ??= this.#follow()).open();
    return this;
  }

  [Symbol.asyncIterator]() {
    const events = this.#opened ?? this.#follow();
    this.#opened = undefined;
    const ending = new Ending(this.#options.stop);
    const iterator = this.#iterate(events, ending);
    const end = iterator.return.bind(iterator);
    return Object.assign(iterator, {
      return: async () => {
        ending.end();
        await events.return();
        return end();
      },
    });
  }

  /** @param {ReturnType<typeof follow>} events @param {Ending} ending @returns {AsyncGenerator<Event, void>} */
  async *#iterate(events, ending) {
    try {
      for await (const event of events) {
        if (event.kind !== 'resync') this.#apply(event);
        else if (!(await this.#reload(ending.signal))) continue;
        yield event;
      }
    } finally {
      ending.end();
    }
  }

  #follow() {
    return follow(this.#http, this.#name, { ...this.#options, resync: true });
  }

  /** Returns false if the feed has only messages, or the iteration was stopped. @param {AbortSignal} stop */
  async #reload(stop) {
    const backoff = new Backoff();
    while (!stop.aborted) {
      try {
        this.#occupancy = await loadOccupancy(this.#http, this.#name, { stop, inLoop: true });
        return true;
      } catch (caught) {
        if (caught instanceof RelayError && caught.code === 'needs-feed') break;
        const error = temporary(caught);
        warnOfRetry(`Cannot load the occupancy of ${this.#name} yet`, error);
        await sleep(backoff.after(error), stop);
      }
    }
    return false;
  }

  /** @param {Event} event */
  #apply({ kind, source, user, info }) {
    if (!source) return;
    const users = this.#occupancy.get(source.channel);
    if (kind === 'occupied') {
      this.#occupancy.set(source.channel, users ?? new Map());
    } else if (kind === 'vacated') {
      this.#occupancy.delete(source.channel);
    } else if (kind === 'join' && user !== null) {
      this.#occupancy.set(source.channel, (users ?? new Map()).set(user, info));
    } else if (kind === 'leave' && user !== null) {
      users?.delete(user);
    }
  }
}
