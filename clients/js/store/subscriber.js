// One view's position and health on a channel, for one user.
//
// Invariant: its projection gets each message after its start once, or a gap.
import { asCursor, distance } from '../src/cursor.js';
import { STREAM_CLOSED } from '../src/errors.js';
import { ENDED } from '../src/events.js';
import { CONNECTING_HEALTH, healthAfter, statusError } from './health.js';
import { MessagesProjection } from './messages.js';

/** @import { Fields } from '../src/internal.js' */
/** @import { Subscription } from '../wrs.js' */
/** @import { CloseReason, Projection, ProjectionHost } from './internal.js' */
/** @import { Session } from './session.js' */
/** @import { SharedSubscription } from './shared-subscription.js' */
/** @import { Health } from './types.js' */

const NO_SUBSCRIPTION = /** @type {Subscription} */ ({ readyState: ENDED });

export class Subscriber {
  /** The last message that the projection has, or the position before its first. @type {string | null} */
  #cursor;
  /** Where to start while there is no cursor. */
  #since;
  #hasStarted = false;
  /** @type {Health} */
  #health;
  /** Why the subscription has ended. @type {number | null} */
  #closeCode = null;
  /** It is set while the view has listeners. @type {SharedSubscription | null} */
  #shared = null;
  #session;
  #channel;
  #projection;
  #invalidate;

  /**
   * @param {Session} session @param {string | null | undefined} channel @param {(host: ProjectionHost) => Projection} createProjection
   * @param {Pick<ProjectionHost, 'invalidate' | 'update'>} notifier
   */
  constructor(session, channel, createProjection, notifier) {
    this.#session = session;
    this.#channel = channel;
    this.#invalidate = notifier.invalidate;
    this.#health = channel ? CONNECTING_HEALTH : { status: 'closed', error: null };
    this.#projection = createProjection({
      ...notifier,
      publish: (data, options) => session.publish(channel, data, options),
      setState: (state) => this.#shared?.setState(state),
    });
    this.#since = String(this.#projection.since || 'now');
    this.#cursor = asCursor(this.#since);
  }

  get cursor() {
    return this.#cursor;
  }

  /** The `since` of a subscription that gives this subscriber all that it needs. */
  get start() {
    return this.needsMessages ? (this.#cursor ?? this.#since) : 'now';
  }

  /** Only presence needs no messages. */
  get needsMessages() {
    return this.#projection.since !== null;
  }

  get closeCode() {
    return this.#closeCode;
  }

  get isClosed() {
    return this.#closeCode !== null || Boolean(this.#projection.hasEnded);
  }

  snapshot() {
    return this.#projection.snapshot(this.#health);
  }

  // These methods are for the view.

  join() {
    if (!this.#channel) return;
    this.#shared = this.#session.subscriptionOf(this.#channel);
    this.#shared.add(this);
  }

  leave() {
    this.#shared?.remove(this);
    this.#shared = null;
  }

  retry() {
    this.#projection.retry?.();
    if (!this.#shared) return;
    this.reopen();
    this.#session.reconnect();
    this.#shared.retry();
  }

  // The remaining methods are for the shared subscription.

  /** @param {Subscriber[]} running The other subscribers of the channel. */
  resume(running) {
    if (!this.#hasStarted && !this.#cursor && this.#projection.since === undefined) this.#copyLongest(running);
    this.reopen();
    this.#projection.resume?.();
  }

  pause() {
    if (!this.isClosed) this.#setHealth(CONNECTING_HEALTH);
    this.#projection.pause?.();
  }

  /** Waits for a subscription again after a `close`, unless the channel has ended. */
  reopen() {
    if (this.#closeCode === null || this.#closeCode === STREAM_CLOSED) return;
    this.#closeCode = null;
    this.#setHealth(CONNECTING_HEALTH);
    if (!this.#projection.reopen?.()) return;
    this.#cursor = null;
    this.#hasStarted = false;
  }

  /**
   * Starts or continues on a subscription that delivers everything after `cursor`, which is `null` without a history.
   * @param {string | null} cursor @param {Subscription} subscription @param {number} evicted
   */
  follow(cursor, subscription, evicted) {
    const isContinuous = this.#cursor ? cursor === this.#cursor : !this.#hasStarted;
    this.#hasStarted = true;
    this.#cursor = cursor;
    this.handle({ type: 'open', evicted }, subscription);
    // Without a history, nothing will fill the hole, and the messages before it stay as useful as they were.
    const keepsMessages = !cursor && !subscription.channel.includes('*');
    if (!isContinuous) this.#projection.handle({ type: 'gap', lost: null, keepsMessages }, subscription);
  }

  /** @param {Fields} event @param {Subscription} subscription */
  onMessage(event, subscription) {
    // The cursors in a wildcard's messages belong to other channels.
    const cursor = subscription.cursor && event.cursor;
    if (distance(cursor, this.#cursor) <= 0) return;
    this.#cursor = cursor ?? this.#cursor;
    this.#projection.handle(event, subscription);
  }

  /**
   * The subscription has skipped from `before` to its current cursor. This subscriber may already have those messages.
   * @param {number | null} lost @param {string | null} before @param {Subscription} subscription
   */
  onGap(lost, before, subscription) {
    const { cursor } = subscription;
    if (!cursor) return this.#projection.handle({ type: 'gap', lost }, subscription);
    const isReset = lost === null && !Number.isNaN(distance(before, this.#cursor));
    const missed = isReset ? NaN : distance(cursor, this.#cursor);
    if (missed <= 0) return;
    this.#cursor = cursor;
    this.#projection.handle({ type: 'gap', lost: missed || null }, subscription);
  }

  onConnectionLost() {
    if (this.#health.status === 'open') this.#setHealth(CONNECTING_HEALTH);
  }

  /** A view that was open waits for its channel to return, and then gets a gap. For any other, this is a refusal. @param {CloseReason} reason */
  onChannelMissing(reason) {
    if (!this.#hasStarted || this.#projection.endsWithChannel) this.close(reason);
    else this.#setHealth({ status: 'connecting', error: statusError('The channel was deleted.', reason.code) });
  }

  /** @param {CloseReason} reason */
  close({ code, reason }) {
    this.#closeCode = code;
    this.handle({ type: 'close', code, reason }, NO_SUBSCRIPTION);
  }

  /** Handles an event that does not depend on the cursor. @param {Fields} event @param {Subscription} subscription */
  handle(event, subscription) {
    if (['open', 'error', 'close'].includes(event.type)) this.#setHealth(healthAfter(event, subscription));
    this.#projection.handle(event, subscription);
  }

  /** Takes the messages and the position of the running view that has the most. @param {Subscriber[]} running */
  #copyLongest(running) {
    const own = this.#projection;
    if (!(own instanceof MessagesProjection)) return;
    let longest = -1;
    for (const other of running) {
      const source = other.#projection;
      if (!(source instanceof MessagesProjection) || source.count <= longest) continue;
      longest = source.count;
      own.copy(source);
      this.#since = other.#since;
      this.#cursor = other.#cursor;
    }
  }

  /** @param {Health} health */
  #setHealth(health) {
    this.#health = health;
    this.#invalidate();
  }
}
