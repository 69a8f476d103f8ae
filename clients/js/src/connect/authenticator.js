// The user's token: gets it from the application, and replaces it on an open transport.
//
// A connection belongs to its first user, so that nothing that one user has queued or subscribed to passes to the next. The server may
// take the user from another claim than `sub`, so tokens are compared with tokens, and the server's reports with its reports.
import { cleanToken } from '../endpoint.js';
import { CLOSED, LOST, NO_RECEIPT, errorOf, isFailure, isRefusal, messageOf } from '../errors.js';
import { fireUnlessClosed } from '../events.js';
import { CONNECT_TIMEOUT_MS } from '../link.js';
import { RETRY_MS_MAX } from '../send-queue.js';
import { decode } from '../payload.js';
import { TokenSource } from './token-source.js';

/** @import { Fields } from '../internal.js' */
/** @import { Session } from './session.js' */

// The server announces the expiry of a token this long before, or after half of the token's time on the transport if that is later.
const NOTICE_MS = 60_000;

/** The `sub` claim of a JWT, `''` if it has none, or `null` for any other token. @param {string | null} token */
function subjectOf(token) {
  try {
    const data = /** @type {string} */ (token).split('.')[1].replace(/-/g, '+').replace(/_/g, '/');
    return `${JSON.parse(new TextDecoder().decode(decode({ type: 'binary', data }).data)).sub ?? ''}`;
  } catch {
    return null;
  }
}

export class Authenticator {
  /** The `sub` of the first token that had one. */
  #subject = '';
  /** Whether any token was a JWT. The server may not have been reachable to name its user. */
  #hadJwt = false;
  /** @type {string | null} */
  #token = null;
  /** @type {Promise<boolean> | null} */
  #login = null;
  #source;
  #session;
  #onApplied;

  /** @param {Session} session @param {import('../../wrs.d.ts').ConnectOptions['token']} source @param {() => void} onApplied */
  constructor(session, source, onApplied) {
    this.#session = session;
    this.#source = new TokenSource(
      source,
      (token) => this.#onToken(cleanToken(token)),
      (message) => this.#report(message),
    );
    this.#onApplied = onApplied;
  }

  /** The latest token. */
  get token() {
    return this.#token;
  }

  /** Whether the application supplies new tokens. */
  get canRenew() {
    return this.#source.isFunction;
  }

  /** Whether a new token may fix a refusal. @param {number} status @param {{ token?: unknown }} options Of the refused operation. */
  needsToken(status, { token }) {
    return status === 401 && this.canRenew && !token;
  }

  /** @param {Authenticator} earlier */
  inheritUser(earlier) {
    this.#subject = earlier.#subject;
    this.#hadJwt = earlier.#hadJwt;
  }

  /** Waits until `token` is new. @param {boolean} [mustCall] Whether a running call of the token function is not enough. */
  nextToken(mustCall) {
    return this.#source.next(mustCall);
  }

  /** Stops waiting for the token function, because the connection has closed. */
  stop() {
    this.#source.fail();
  }

  /** @param {string | null} token */
  #onToken(token) {
    const hadUser = this.#hadJwt || this.#session.target.user;
    const subject = subjectOf(token);
    this.#subject ||= subject ?? '';
    this.#hadJwt ||= subject !== null;
    if (subject && subject !== this.#subject) this.#end('other-user');
    else if (!token && hadUser) this.#end('logged-out');
    else this.#token = token;
  }

  /** Checks the user that the server has reported, and returns whether the connection continues. @param {Fields} report */
  acceptUser(report) {
    const { target } = this.#session;
    const { code, user = target.user } = report;
    if (code === 'other-user' || (target.user && user !== target.user)) return this.#end('other-user');
    target.user = user;
    // The store needs this event, because a connection that is already open can get its user.
    fireUnlessClosed(target, 'user');
    return true;
  }

  /** @param {string} reason */
  #end(reason) {
    this.#session.link.end({ code: 4401, reason });
  }

  /** Calls the token function now, even without a transport, because a logout must not wait for the server. */
  refresh() {
    this.#session.link.stopProbing();
    return this.#replaceToken(
      () => this.#source.fresh(),
      () => true,
    );
  }

  /** Replaces a token that is about to expire. A restart gives all pages their tokens at once, so each waits for a random time first. */
  async renew() {
    const { link, transport } = this.#session;
    const current = transport();
    if (!current || !this.canRenew) return;
    const acceptedAt = current.tokenAcceptedAt;
    // This does not use the token's `exp`, because the device's clock may be wrong.
    const timeLeft = Math.min(NOTICE_MS, Date.now() - acceptedAt);
    await link.wait((Math.random() * timeLeft) / 2);
    // The server announces the expiry again for another transport or token.
    const isNeeded = () => current === transport() && current.tokenAcceptedAt === acceptedAt;
    return this.#replaceToken(() => this.nextToken(), isNeeded);
  }

  /** Gets one new token, and sends it until the server accepts or refuses it. @param {() => Promise<void>} getToken @param {() => boolean} isNeeded */
  async #replaceToken(getToken, isNeeded) {
    const { link, transport } = this.#session;
    const deadline = Date.now() + RETRY_MS_MAX;
    let hasToken = false;
    for (let failures = 0; isNeeded(); await link.pause(failures++)) {
      hasToken ||= await this.#tryGet(getToken);
      if (link.hasEnded || Date.now() > deadline) throw errorOf({ message: link.hasEnded ? CLOSED : NO_RECEIPT });
      const current = transport();
      if (!current || !hasToken) continue;
      // The connection is anonymous and stays so, as after a logout that a revocation has overtaken.
      if (!this.#token) return;
      const result = await this.#apply(current);
      // Subscriptions and messages may be waiting for this token.
      if (!isFailure(result)) return link.wakeWaiters();
      if (isRefusal(result.status)) throw errorOf(result);
    }
  }

  /** Gets a new token after a 401, for example because the user has logged in meanwhile. Returns whether a retry may succeed. */
  logIn() {
    return (this.#login ??= this.#logIn().finally(() => {
      this.#login = null;
    }));
  }

  async #logIn() {
    if (!(await this.#tryGet(() => this.nextToken()))) return false;
    const transport = this.#session.transport();
    // Each HTTP request has the latest token, so an event stream needs it only to get a user.
    if (!transport || (transport.isHttp && transport.user) || !this.#token || this.#token === transport.token) {
      return true;
    }
    const { message, status } = await this.#apply(transport);
    if (status) this.#report(message, status);
    return !message;
  }

  /** Returns whether there is a new token. @param {() => Promise<void>} getToken */
  async #tryGet(getToken) {
    if (this.#session.link.hasEnded) return false;
    try {
      await getToken();
      return true;
    } catch (error) {
      this.#report(messageOf(error));
      return false;
    }
  }

  /** @param {string} message */
  #report(message, code = 0) {
    fireUnlessClosed(this.#session.target, 'error', { message, code });
  }

  /** Sends the latest token. @param {import('./transports.js').Multiplexer} transport @returns {Promise<Fields>} */
  async #apply(transport) {
    const token = this.#token;
    const session = this.#session;
    // An anonymous event stream cannot get a user.
    if (transport.isHttp && !transport.user) return this.#reopen();
    /** @type {Fields} */
    const result = await new Promise((onResult) => transport.send({ op: 'token', token }, onResult));
    // The event stream is gone, or belongs to another user. A new one reports the user of this token.
    if (result.status === 404) return transport === session.transport() ? this.#reopen() : { message: LOST };
    if (!this.acceptUser(result) || isFailure(result)) return result;
    transport.token = token;
    transport.tokenAcceptedAt = Date.now();
    this.#onApplied();
    return result;
  }

  /** Applies the latest token by opening another event stream. @returns {Promise<Fields>} */
  async #reopen() {
    const { link, reopen, transport } = this.#session;
    reopen(true);
    await link.wait(CONNECT_TIMEOUT_MS);
    return transport() ? {} : { message: LOST };
  }
}
