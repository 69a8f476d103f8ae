// The result of `connect`: many subscriptions on one transport.
import { endpointsOf } from '../endpoint.js';
import { CLOSED } from '../errors.js';
import { CLOSING, CONNECTING, Emitter, fireUnlessClosed, markOpen } from '../events.js';
import { Link } from '../link.js';
import { checkSegment } from '../segments.js';
import { Authenticator } from './authenticator.js';
import { probes } from './probes.js';
import { Producer } from './producer.js';
import { SubscriptionTable } from './subscription-table.js';
import { Subscription } from './subscription.js';
import { transports } from './transports.js';
import { Wildcard } from './wildcard.js';

/** @import { Fields, Urls } from '../internal.js' */
/** @import { Context, Multiplexer } from './transports.js' */
/** @import { ConnectOptions, PublishOptions, SubscribeOptions } from '../../wrs.d.ts' */

// The index of the event stream in `transports`.
const EVENT_STREAM = 1;

export class Connection extends Emitter {
  /** @type {string | null} */
  user = null;
  /** @type {Multiplexer | null} */
  #transport = null;
  /** @type {Link<Context>} */
  #link;
  /** @type {import('./session.js').Session} */
  #session;
  /** @type {Authenticator} */
  #auth;
  /** @type {SubscriptionTable} */
  #subscriptions;
  /** @type {Producer} */
  #producer;

  /** @param {Urls} urls @param {ConnectOptions} options */
  constructor(urls, { token }) {
    super();
    const endpoints = endpointsOf(urls);
    const subscriptions = () => this.#subscriptions.all();
    this.#link = new Link({
      target: this,
      endpoints,
      transports,
      getToken: (isBackOnline) => this.#auth.nextToken(isBackOnline),
      probes: typeof token === 'function' ? probes : undefined,
      context: () => ({ auth: this.#auth, subscriptions }),
      onEvent: (name, fields) => this.#handle(name, fields),
      // A new token may be accepted where the last one was not. Without a token, 4401 only means that there were no subscriptions.
      isFinal: (code) => code >= 4400 && (code !== 4401 || (!this.#auth.canRenew && this.#auth.token)),
      mayUpgrade: () => true,
      isIdle: () => this.#producer.isIdle,
    });
    this.#session = {
      target: this,
      link: this.#link,
      transport: () => this.#transport,
      reopen: this.#reopen.bind(this),
    };
    // The previous token may not have allowed a state.
    const resendStates = () => subscriptions().forEach((subscription) => subscription.resendState());
    this.#auth = new Authenticator(this.#session, token ?? endpoints[0].token, resendStates);
    this.#subscriptions = new SubscriptionTable(this.#session, this.#auth);
    this.#producer = new Producer(this.#session, this.#auth, this.#subscriptions);
    // The token callback may use the connection, so it must not run before `connect` has returned.
    Promise.resolve().then(() => this.#link.hasEnded || this.#link.connect());
  }

  get transport() {
    return this.#transport && (this.#transport.isHttp ? 'sse' : 'websocket');
  }

  /** @param {string} channel @param {SubscribeOptions} [options] */
  subscribe(channel, options = {}) {
    if (this.readyState >= CLOSING) throw new Error(CLOSED);
    checkSegment(channel);
    if (this.#subscriptions.get(channel)) throw new Error(`The channel ${channel} is already subscribed.`);
    const owner = {
      session: this.#session,
      publish: this.publish.bind(this),
      onClose: () => this.#subscriptions.remove(subscription),
    };
    const subscription = new (channel.includes('*') ? Wildcard : Subscription)(owner, channel, options);
    this.#subscriptions.add(subscription);
    return subscription;
  }

  /** @param {string} channel @param {unknown} data @param {PublishOptions} [options] */
  publish(channel, data, options) {
    return this.#producer.publish(channel, data, options);
  }

  refresh() {
    return this.#auth.refresh();
  }

  close() {
    this.#link.end();
  }

  /** Makes this connection close for any user but that of an earlier one. Only the store calls this. @param {Connection} earlier */
  inheritUser(earlier) {
    this.user = earlier.user;
    this.#auth.inheritUser(earlier.#auth);
  }

  /** The old stream is stopped first, so that channels without cursors get no duplicates. @param {boolean} keepsToken */
  #reopen(keepsToken) {
    this.#transport = null;
    this.#link.restart(EVENT_STREAM, keepsToken);
  }

  /** @param {string} name @param {Fields} fields */
  #handle(name, fields) {
    if (name === 'open') {
      if (!this.#auth.acceptUser(fields)) return;
      const transport = (this.#transport = /** @type {Multiplexer} */ (fields));
      transport.tokenAcceptedAt = Date.now();
      this.#subscriptions.onOpen(transport, () => markOpen(this));
    } else if (name === 'lost' || name === 'close') {
      this.#transport = null;
      if (name === 'close') this.#auth.stop();
      for (const subscription of this.#subscriptions.all()) {
        if (name === 'close') subscription.close(fields.code, fields.reason);
        else subscription.readyState = CONNECTING;
      }
    } else if (name === 'expiring') {
      this.#auth.renew().catch(({ message, status }) => fireUnlessClosed(this, 'error', { message, code: status }));
    } else {
      this.#subscriptions.route(name, fields);
    }
  }
}
