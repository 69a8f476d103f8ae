// One channel of a connection.
import { distance } from '../cursor.js';
import { EchoFilter } from '../echo-filter.js';
import { cleanToken } from '../endpoint.js';
import { CLOSING, CONNECTING, ENDED, Emitter, fire } from '../events.js';
import { Inbox } from '../inbox.js';
import { isPublished } from '../send-queue.js';
import { decode } from '../payload.js';
import { OwnState } from './own-state.js';
import { Presence } from './presence.js';

/** @import { Fields, Outgoing } from '../internal.js' */
/** @import { PublishOptions, Receipt, SubscribeOptions } from '../../wrs.d.ts' */

/**
 * @typedef {object} SubscriptionOwner
 * @property {import('./session.js').Session} session
 * @property {(channel: string, data: unknown, options: PublishOptions) => Promise<Receipt>} publish
 * @property {() => void} onClose
 */

/** The fields of the event for a message. @param {Fields} message @returns {Fields} */
export function eventFieldsOf(message) {
  const { channel, user, name, time, source } = message;
  return { ...decode(message), channel, user, name, time, feedSource: source };
}

export class Subscription extends Emitter {
  evicted = 0;
  /** @type {string | null} */
  member = null;
  /** Only a wildcard fills it. @type {Map<string, any>} */
  latest = new Map();
  #owner;
  #echoes;
  #inbox;
  #presence = new Presence(this);
  #ownState;

  /** @param {SubscriptionOwner} owner @param {string} channel @param {SubscribeOptions} options */
  constructor(owner, channel, { since, token, echo, state }) {
    super('message', 'gap', 'presence', 'join', 'leave', 'state', 'synced', 'removed');
    this.channel = channel;
    this.token = cleanToken(token) ?? undefined;
    this.echo = echo !== false;
    this.#owner = owner;
    /** @type {EchoFilter<Fields>} */
    const echoes = new EchoFilter(
      ({ content: sent, mayReturn }, { user, type, data, name }) =>
        mayReturn &&
        (!user || user === owner.session.target.user) &&
        sent.data === data &&
        (sent.type ?? 'text') === type &&
        sent.name === name,
    );
    this.#echoes = echoes;
    this.#inbox = new Inbox(this, since, echoes, false);
    this.#ownState = new OwnState(owner.session, this);
    if (state !== undefined) this.setState(state);
  }

  get cursor() {
    return this.#inbox.cursor;
  }

  set cursor(cursor) {
    this.#inbox.cursor = cursor;
  }

  get users() {
    return this.#presence.users;
  }

  get states() {
    return this.#presence.states;
  }

  /** @param {unknown} data @param {PublishOptions} [options] */
  publish(data, options) {
    return this.#owner.publish(this.channel, data, { token: this.token, ...options });
  }

  /** @param {unknown} state */
  setState(state) {
    this.#ownState.set(state);
  }

  close(code = 1000, reason = '') {
    if (this.readyState >= CLOSING) return;
    this.readyState = ENDED;
    this.#owner.onClose();
    fire(this, 'close', { code, reason });
  }

  // The remaining methods are for the connection.

  /** Where the next `subscribe` operation starts. */
  since() {
    return this.cursor ?? this.#inbox.start;
  }

  resendState() {
    this.#ownState.send();
  }

  /**
   * Keeps an own message from being delivered.
   * @param {Outgoing<Fields>} message @returns {(receipt?: Fields) => void} Takes the receipt, or nothing if the message was not published.
   */
  skip(message) {
    this.#echoes.expect(message);
    return (receipt) => {
      // Without a history, the content remains the only way to recognize it.
      if (receipt && !receipt.cursor && message.mayReturn) return;
      if (!this.#echoes.forget(message) || !receipt?.cursor) return;
      const ahead = distance(receipt.cursor, this.cursor);
      if (ahead === 1) this.cursor = receipt.cursor;
      else if (!(ahead <= 0)) this.#echoes.confirm(receipt.cursor, 1);
    };
  }

  /** Handles an event of the channel. Messages have no name. @param {string} name @param {Fields} fields */
  handle(name, fields) {
    if (!name) return this.#inbox.onMessage(fields, eventFieldsOf(fields));
    if (name === 'gap') return this.#inbox.onGap(fields);
    this.#presence.handle(name, fields);
    if (name !== 'open') return;
    this.member = fields.member ?? null;
    if (!fields.cursor) {
      // Without a history, what was published before this point cannot arrive any more. So `open` fires even if a transport was only replaced.
      this.#echoes.forgetIf(isPublished);
      this.readyState = CONNECTING;
    }
    this.#inbox.onOpen(fields);
  }
}
