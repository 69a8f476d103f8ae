// The one subscription that all active views of a channel share.
//
// A subscriber *follows* the subscription once that is known to deliver everything after the subscriber's cursor. While any other is
// waiting, the subscription is replaced: first with each relative `since`, which `open` turns into a cursor, and then with the oldest
// cursor. Subscribers skip the messages that they already have.
import { asCursor, distance } from '../src/cursor.js';
import { STREAM_CLOSED, messageOf } from '../src/errors.js';
import { OPEN } from '../src/events.js';
import { retryDelay } from './backoff.js';

/** @import { Fields } from '../src/internal.js' */
/** @import { Subscription } from '../wrs.js' */
/** @import { CloseReason } from './internal.js' */
/** @import { Session } from './session.js' */
/** @import { Subscriber } from './subscriber.js' */

const EVENTS = ['open', 'error', 'close', 'message', 'gap', 'presence', 'state'];
const INVALID = 4400;
const DELETED = 4404;
// The close codes that one view's `since` can cause.
const INVALID_START = [INVALID, 4409];

export class SharedSubscription {
  /** In the order of joining. @type {Set<Subscriber>} */
  #subscribers = new Set();
  /** Changes that the next `#sync` applies: whether each subscriber's view has listeners. @type {Map<Subscriber, boolean>} */
  #changes = new Map();
  /** @type {Set<Subscriber>} */
  #following = new Set();
  /** Those that have followed since they joined, so the server has accepted their cursors. @type {Set<Subscriber>} */
  #verified = new Set();
  /** @type {Subscription | null} */
  #subscription = null;
  /** The `since` of the subscription. */
  #start = 'now';
  #hasOpened = false;
  /** The subscription's cursor, except that it passes a gap only with the `gap` event. @type {string | null} */
  #position = null;
  /** The `error` event since the last `open`. @type {Fields | null} */
  #error = null;
  /** The presence state of this connection. @type {unknown} */
  #state;
  /** Delays the next subscription after the channel was deleted. @type {ReturnType<typeof setTimeout> | undefined} */
  #backoffTimer;
  /** How often the channel was missing since the last `open`. */
  #failures = 0;
  #isSyncScheduled = false;
  #session;
  #channel;
  #isWildcard;
  #onUnused;

  /** @param {Session} session @param {string} channel @param {() => void} onUnused */
  constructor(session, channel, onUnused) {
    this.#session = session;
    this.#channel = channel;
    this.#isWildcard = channel.includes('*');
    this.#onUnused = onUnused;
  }

  /** @param {Subscriber} subscriber */
  add(subscriber) {
    this.#changes.set(subscriber, true);
    this.#scheduleSync();
  }

  /** @param {Subscriber} subscriber */
  remove(subscriber) {
    this.#changes.set(subscriber, false);
    this.#scheduleSync();
  }

  /** Subscribes again after a refusal. An invalid `since` is not retried, because that would interrupt the other views. */
  retry() {
    for (const subscriber of this.#subscribers) {
      if (!INVALID_START.includes(subscriber.closeCode ?? 0)) subscriber.reopen();
    }
    this.endBackoff();
  }

  /** Stops waiting for a deleted channel: the views subscribe now, or learn that the connection has closed. */
  endBackoff() {
    this.#cancelBackoff();
    this.#scheduleSync();
  }

  /** @param {unknown} state */
  setState(state) {
    this.#state = state;
    if (this.#hasOpened) this.#sendState();
  }

  onConnectionLost() {
    for (const subscriber of this.#subscribers) subscriber.onConnectionLost();
  }

  #cancelBackoff() {
    clearTimeout(this.#backoffTimer);
    this.#backoffTimer = undefined;
  }

  /** Waits for a microtask, so that views which start together subscribe once, and a listener that leaves and returns at once changes nothing. */
  #scheduleSync() {
    if (this.#isSyncScheduled) return;
    this.#isSyncScheduled = true;
    Promise.resolve().then(() => {
      this.#isSyncScheduled = false;
      this.#sync();
    });
  }

  #sync() {
    this.#applyChanges();
    if (!this.#active().length) {
      this.#unsubscribe();
      if (!this.#subscribers.size && !this.#changes.size) this.#onUnused();
      return;
    }
    if (this.#subscription) {
      // Its `open` or `close` causes the next sync.
      if (this.#subscription.readyState !== OPEN) return;
      this.#admit(this.#subscription, null);
    }
    if (this.#waiting().length && !this.#backoffTimer) this.#subscribe(this.#nextStart());
  }

  /** Additions come first, so that a view can copy the messages of the one that it replaces. */
  #applyChanges() {
    const changes = [...this.#changes];
    this.#changes.clear();
    for (const [subscriber, isActive] of changes) {
      if (!isActive || this.#subscribers.has(subscriber)) continue;
      this.retry();
      subscriber.resume([...this.#subscribers]);
      this.#subscribers.add(subscriber);
      if (this.#subscription && this.#error && !subscriber.isClosed) subscriber.handle(this.#error, this.#subscription);
    }
    for (const [subscriber, isActive] of changes) {
      if (isActive || !this.#subscribers.delete(subscriber)) continue;
      this.#following.delete(subscriber);
      this.#verified.delete(subscriber);
      subscriber.pause();
    }
    const hasPresence = [...this.#subscribers].some((subscriber) => !subscriber.needsMessages);
    if (!hasPresence && this.#state !== undefined) {
      if (this.#subscribers.size) this.setState(null);
      this.#state = undefined;
    }
  }

  /** The subscribers that need a subscription. */
  #active() {
    return [...this.#subscribers].filter(
      (subscriber) => !subscriber.isClosed && this.#changes.get(subscriber) !== false,
    );
  }

  #waiting() {
    return this.#active().filter((subscriber) => !this.#following.has(subscriber));
  }

  #nextStart() {
    const waiting = this.#waiting().filter((subscriber) => subscriber.needsMessages);
    const relative = waiting.filter(({ cursor }) => !cursor).map(({ start }) => start);
    if (this.#isWildcard) return relative.find((start) => start !== 'now') ?? 'now';
    // `now` comes first, so that its views miss nothing while the others get their cursors.
    if (relative.includes('now') || !waiting.length) return 'now';
    if (relative.length) return relative[0];
    let oldest = waiting[0].start;
    for (const { start } of waiting) if (distance(start, oldest) < 0) oldest = start;
    return oldest;
  }

  /** @param {string} start */
  #subscribe(start) {
    this.#unsubscribe();
    const relay = this.#session.connect();
    if (!relay) return this.#close(this.#active(), /** @type {CloseReason} */ (this.#session.closeReason));
    this.#start = start;
    try {
      this.#subscription = relay.subscribe(this.#channel, { since: start });
    } catch (error) {
      // The name or one view's cursor is invalid, or the application has subscribed by itself.
      return this.#onClose({ code: INVALID, reason: messageOf(error) });
    }
    const subscription = this.#subscription;
    this.#position = asCursor(start);
    for (const type of EVENTS) {
      subscription.addEventListener(
        type,
        (event) => subscription === this.#subscription && this.#onEvent(event, subscription),
      );
    }
  }

  #unsubscribe() {
    const subscription = this.#subscription;
    this.#subscription = null;
    this.#hasOpened = false;
    this.#error = null;
    this.#following.clear();
    this.#cancelBackoff();
    subscription?.close();
  }

  /** @param {Fields} event @param {Subscription} subscription */
  #onEvent(event, subscription) {
    const before = this.#position;
    switch (event.type) {
      case 'open':
        return this.#onOpen(event, subscription);
      case 'close':
        return this.#onClose({ code: event.code, reason: event.reason });
      case 'error':
        this.#error = event;
        for (const subscriber of this.#active()) subscriber.handle(event, subscription);
        return;
      case 'message':
        this.#position = subscription.cursor;
        for (const subscriber of this.#following) subscriber.onMessage(event, subscription);
        return;
      case 'gap':
        this.#position = subscription.cursor;
        for (const subscriber of this.#following) subscriber.onGap(event.lost, before, subscription);
        return;
      default:
        for (const subscriber of this.#following) subscriber.handle(event, subscription);
    }
  }

  /** @param {Fields} event @param {Subscription} subscription */
  #onOpen(event, subscription) {
    const isFirst = !this.#hasOpened;
    const hasResumed = this.#position && subscription.cursor;
    this.#failures = 0;
    this.#hasOpened = true;
    this.#error = null;
    if (!hasResumed) this.#position = subscription.cursor;
    for (const subscriber of this.#following) {
      // Histories and wildcards report their own gaps.
      if (hasResumed || this.#isWildcard) subscriber.handle(event, subscription);
      else subscriber.follow(this.#position, subscription, 0);
    }
    this.#admit(subscription, isFirst ? event : null);
    if (isFirst && subscription === this.#subscription) this.#sendState();
    this.#scheduleSync();
  }

  /** Lets each waiting subscriber follow if the subscription has what it needs. @param {Subscription} subscription @param {Fields | null} firstOpen */
  #admit(subscription, firstOpen) {
    for (const subscriber of this.#waiting()) {
      // The application's `onGap` may have closed the client.
      if (subscription !== this.#subscription) return;
      const isRequester = subscriber.start === this.#start;
      const cursor = this.#cursorFor(subscriber, subscription, isRequester && firstOpen !== null);
      if (cursor === undefined) continue;
      this.#following.add(subscriber);
      this.#verified.add(subscriber);
      subscriber.follow(cursor, subscription, isRequester ? (firstOpen?.evicted ?? 0) : 0);
      // A wildcard sends its snapshot only once.
      if (isRequester) for (const message of subscription.latest.values()) subscriber.onMessage(message, subscription);
    }
  }

  /**
   * The cursor with which a subscriber can follow, or `undefined` if it needs another subscription.
   * @param {Subscriber} subscriber @param {Subscription} subscription @param {boolean} startsHere Whether its `since` has just been resolved.
   */
  #cursorFor(subscriber, subscription, startsHere) {
    const { cursor, start, needsMessages } = subscriber;
    if (!needsMessages) return null;
    if (this.#isWildcard) return start === 'now' || start === this.#start ? null : undefined;
    if (!this.#position) return null;
    if (!cursor && start === 'now') return this.#newestCursor();
    if (!cursor) return startsHere ? this.#position : undefined;
    const ahead = distance(cursor, subscription.cursor);
    if (ahead >= 0 || distance(cursor, this.#position) >= 0) return cursor;
    // The history was reset while the subscription was being replaced. Asking with each epoch's cursor in turn might never end.
    if (Number.isNaN(ahead) && this.#verified.has(subscriber)) return subscription.cursor;
    return undefined;
  }

  /** The subscription itself may be replaying older messages. */
  #newestCursor() {
    let newest = this.#position;
    for (const { cursor } of this.#verified) if (distance(cursor, newest) > 0) newest = cursor;
    return newest;
  }

  /** @param {CloseReason} reason */
  #onClose(reason) {
    const affected = this.#active().filter((subscriber) => this.#isAffected(subscriber, reason.code));
    this.#unsubscribe();
    // A name can be created again, whereas an id never returns.
    const mayReturn = reason.code === DELETED && this.#channel.includes(':');
    if (mayReturn) this.#backoffTimer = setTimeout(() => this.endBackoff(), retryDelay(this.#failures++));
    for (const subscriber of affected) {
      if (mayReturn) subscriber.onChannelMissing(reason);
      else subscriber.close(reason);
    }
    this.#scheduleSync();
  }

  /** Whether a close code is final for a subscriber. The others get a new subscription. @param {Subscriber} subscriber @param {number} code */
  #isAffected(subscriber, code) {
    const isRequester = !this.#hasOpened && subscriber.start === this.#start;
    // A closed stream can still be read from another start.
    if (code === STREAM_CLOSED) return isRequester || this.#following.has(subscriber);
    if (INVALID_START.includes(code) && !this.#hasOpened && this.#start !== 'now') return isRequester;
    return true;
  }

  /** @param {Subscriber[]} subscribers @param {CloseReason} reason */
  #close(subscribers, reason) {
    for (const subscriber of subscribers) subscriber.close(reason);
  }

  #sendState() {
    const subscription = this.#subscription;
    if (!subscription || this.#state === undefined) return;
    try {
      subscription.setState(this.#state);
    } catch (error) {
      this.#state = undefined;
      this.#onEvent({ type: 'error', message: messageOf(error), code: 413 }, subscription);
    }
  }
}
