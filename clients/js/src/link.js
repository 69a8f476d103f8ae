// Keeps one transport open: picks the transport and the node, and reconnects with backoff.
//
// A round tries every transport on every node. If the owner needs a token, the round gets one first. That costs the application's backend
// a request, so after a failed round the link only probes the nodes, until one responds.
import { LOST, STREAM_CLOSED, messageOf } from './errors.js';
import { CLOSING, CONNECTING, ENDED, OPEN, fire, fireErrorLater } from './events.js';
import { watchPage } from './page.js';
import { preferTransport, preferredTransport } from './preferred-transport.js';
import { Watchdog } from './watchdog.js';

/** @import { Emit, Endpoint, Fields, RunningTransport, Transport } from './internal.js' */
/** @typedef {Partial<RunningTransport> & { transport: number, endpoint: Endpoint }} Attempt */
/** @typedef {(isBackOnline?: boolean) => Promise<void>} GetToken */

/**
 * @template Context
 * @typedef {object} LinkOwner
 * @property {import('./events.js').Emitter} target Gets the `error` and `close` events, and holds `readyState`.
 * @property {Endpoint[]} endpoints
 * @property {Transport<Context>[]} transports In order of preference. The first is a WebSocket.
 * @property {GetToken} [getToken] Provides the token that the next transports find in their context.
 * @property {Transport<Context>[]} [probes] Only if `getToken` calls the application.
 * @property {() => Context} context What a new transport needs.
 * @property {(name: string, fields: Fields) => void} onEvent Gets the events of the active transport, `lost`, and the final `close`.
 * @property {(code: number) => unknown} isFinal Whether a close code ends the link instead of causing a reconnect.
 * @property {() => unknown} mayUpgrade Whether a WebSocket may replace a working fallback.
 * @property {() => boolean} isIdle Whether everything has been sent.
 */

// If a transport has not opened after this time, the next one is started in parallel.
const NEXT_TRANSPORT_MS = 2_500;
// If no transport has opened this long after the last one was started or has received something, back off and start over.
export const CONNECT_TIMEOUT_MS = 10_000;
// The longest delay before a retry starts at BACKOFF_MS and doubles with each failure, up to BACKOFF_MS_MAX.
const BACKOFF_MS = 500;
const BACKOFF_MS_MAX = 20_000;
// A connection that lasts this long resets the backoff.
const STABLE_MS = 5_000;
// Probes replace rounds for this long. The next round notices a logout, and gets through where the probes are blocked.
const PROBING_MS = 2 * 60_000;
// How often a WebSocket is tried while a fallback is active.
const UPGRADE_INTERVAL_MS = 5 * 60_000;

/** The delay is random, so that the clients of a failed node do not all return at once. @param {number} failures */
const backoff = (failures) => Math.random() * Math.min(BACKOFF_MS_MAX, BACKOFF_MS * 2 ** failures);

/** @template Context */
export class Link {
  #owner;
  /** @type {Attempt | null} */
  #active = null;
  /** Transports that are open or connecting. @type {Set<Attempt>} */
  #attempts = new Set();
  /** The remaining attempts of this round. @type {[Transport<Context>[], index: number, Endpoint][]} */
  #plan = [];
  /** The wait for a token, if attempts are to follow it. @type {Promise<void> | null} */
  #tokenWait = null;
  /** Until then, a round needs a successful probe. Each round sets it, and an open transport resets it to 0. */
  #probeUntil = 0;
  /** Why the attempts of this round have failed. @type {Set<string>} */
  #reasons = new Set();
  /** The index of the endpoint that worked last. */
  #firstEndpoint = 0;
  #failures = 0;
  /** When the active transport will have lasted long enough to reset the backoff. */
  #stableAt = Infinity;
  #isBackingOff = false;
  #nextUpgrade = 0;
  #closeEvent = { code: 1000, reason: '' };
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** Functions that end a `wait`. @type {Set<() => void>} */
  #waiters = new Set();
  #watchdog = new Watchdog(() => this.connect());
  #unwatchPage = watchPage({
    onWake: () => this.#wake(),
    onOnline: () => this.#onOnline(),
    onOffline: () => this.#onOffline(),
    onSuspend: () => this.#suspend(),
  });

  /** @param {LinkOwner<Context>} owner */
  constructor(owner) {
    this.#owner = owner;
  }

  /** The open transport. */
  get active() {
    return this.#active;
  }

  get hasEnded() {
    return this.#owner.target.readyState === ENDED;
  }

  /** Tries the transports in order until one opens. An open transport keeps running meanwhile. */
  connect() {
    const { probes } = this.#owner;
    if (!probes || Date.now() >= this.#probeUntil) return this.#startRound();
    this.#stopAttempts();
    this.#startPlan(probes, 0);
  }

  /** Stops the open transport without an event, and reconnects. @param {number} first @param {boolean} keepsToken */
  restart(first, keepsToken) {
    this.#deactivate();
    // The round starts after the current call in both cases, so that further changes of the subscriptions share it.
    this.#startRound(first, keepsToken ? async () => {} : undefined);
  }

  resetBackoff() {
    this.#failures = 0;
  }

  /** Makes the next retry a round, even if no probe succeeds. */
  stopProbing() {
    this.#probeUntil = 0;
  }

  /** Waits before a retry, like `wait`. @param {number} failures */
  pause(failures) {
    return this.wait(backoff(failures));
  }

  /** Waits for this time, or until a transport opens or the link ends. @param {number} ms @returns {Promise<void>} */
  wait(ms) {
    return new Promise((resolve) => {
      if (this.hasEnded) return resolve();
      const done = () => {
        clearTimeout(timer);
        this.#waiters.delete(done);
        resolve();
      };
      const timer = setTimeout(done, ms);
      this.#waiters.add(done);
    });
  }

  /** Ends every `wait`. */
  wakeWaiters() {
    for (const done of this.#waiters) done();
  }

  /** Stops reconnecting. The link ends with this code at the next failure or `end()`. @param {number} code @param {string} reason */
  beginClose(code, reason) {
    this.#closeEvent = { code, reason };
    this.#owner.target.readyState = CLOSING;
  }

  /** Closes the link permanently. */
  end({ code, reason } = this.#closeEvent) {
    const { target, isIdle, onEvent } = this.#owner;
    if (this.hasEnded) return;
    target.readyState = ENDED;
    this.#deactivate();
    this.#stopAttempts();
    this.#unwatchPage();
    this.wakeWaiters();
    onEvent('close', { code, reason });
    fire(target, 'close', { code, reason, wasClean: (code < 4400 || code === STREAM_CLOSED) && isIdle() });
  }

  #wake() {
    this.wakeWaiters();
    if (this.#isBackingOff || (this.#active && this.#watchdog.isOverdue)) this.connect();
  }

  /** A request from before the change of network may hang, so the new round waits neither for it nor for a probe. */
  #onOnline() {
    if (!this.#tokenWait && !this.#probeUntil) return this.#wake();
    this.wakeWaiters();
    this.#startRound(undefined, () => /** @type {GetToken} */ (this.#owner.getToken)(true));
  }

  /** The link still reconnects, because a server on the same machine stays reachable. */
  #onOffline() {
    if (!this.#active) return;
    this.#deactivate();
    this.#fail(LOST, 1006);
  }

  /** Disconnects until the page wakes up. */
  #suspend() {
    this.#deactivate();
    this.#stopAttempts();
    this.#isBackingOff = true;
    this.#markLost();
  }

  /** A transport counts only once, because a silent one stays active while its replacements fail. */
  #resetBackoffIfStable() {
    if (Date.now() > this.#stableAt) this.resetBackoff();
    this.#stableAt = Infinity;
  }

  #deactivate() {
    this.#resetBackoffIfStable();
    this.#active = null;
    this.#watchdog.stop();
  }

  #markLost() {
    const { target, onEvent } = this.#owner;
    if (target.readyState !== OPEN) return;
    target.readyState = CONNECTING;
    onEvent('lost', {});
  }

  #startRound(first = preferredTransport(), getToken = this.#owner.getToken) {
    const start = () => this.#startPlan(this.#owner.transports, first);
    this.#resetBackoffIfStable();
    this.#stopAttempts();
    if (!getToken) return start();
    this.#probeUntil = 0;
    const wait = (this.#tokenWait = getToken());
    /** @param {() => void} proceed */
    const settle = (proceed) => {
      // The token function itself may have closed the connection.
      if (wait !== this.#tokenWait || this.hasEnded) return;
      this.#tokenWait = null;
      this.#probeUntil = Date.now() + PROBING_MS;
      proceed();
    };
    wait.then(
      () => settle(start),
      (error) => settle(() => this.#fail(messageOf(error), 0)),
    );
  }

  /** @param {Transport<Context>[]} transports @param {number} first */
  #startPlan(transports, first) {
    const { endpoints } = this.#owner;
    this.#reasons.clear();
    this.#plan = Array.from({ length: transports.length * endpoints.length }, (_, step) => [
      transports,
      (first + Math.floor(step / endpoints.length)) % transports.length,
      endpoints[(this.#firstEndpoint + step) % endpoints.length],
    ]);
    this.#startNext();
  }

  #startNext() {
    const next = this.#plan.shift();
    this.#awaitOpen();
    if (next) this.#start(...next);
  }

  #awaitOpen() {
    clearTimeout(this.#timer);
    this.#timer = this.#plan.length
      ? setTimeout(() => this.#startNext(), NEXT_TRANSPORT_MS / this.#owner.endpoints.length)
      : setTimeout(
          () => this.#fail("The relay does not respond, or the browser's connection limit is reached.", 1006),
          CONNECT_TIMEOUT_MS,
        );
  }

  /** @param {Transport<Context>[]} transports @param {number} transport @param {Endpoint} endpoint */
  #start(transports, transport, endpoint) {
    /** @type {Attempt} */
    const attempt = { transport, endpoint };
    this.#attempts.add(attempt);
    /** @type {Emit} */
    const emit = (name, fields = {}) => {
      if (this.#attempts.has(attempt)) this.#handle(attempt, name, fields);
    };
    try {
      Object.assign(attempt, transports[transport](endpoint, this.#owner.context(), emit));
    } catch {
      // WebSocket is unavailable, or blocked for this page.
      emit('close');
    }
  }

  /** Stops every transport except the active one. */
  #stopAttempts() {
    clearTimeout(this.#timer);
    this.#isBackingOff = false;
    this.#tokenWait = null;
    this.#plan = [];
    for (const attempt of this.#attempts) {
      if (attempt === this.#active) continue;
      this.#attempts.delete(attempt);
      attempt.stop?.();
    }
  }

  /** @param {Attempt} attempt @param {string} name @param {Fields} fields */
  #handle(attempt, name, fields) {
    if (name === 'warning') {
      return fireErrorLater(this.#owner.target, { message: fields.message, code: fields.status ?? 0 });
    }
    if (name === 'open') return this.#onOpen(attempt, fields);
    if (name === 'close') return this.#onClose(attempt, fields);
    if (attempt !== this.#active) {
      if (name === 'ready') this.#onReady(attempt);
      // An HTTP transport opens only after its first event or page, which can be large.
      if (name === 'bytes' && !this.#plan.length) this.#awaitOpen();
      return;
    }
    this.#watchdog.record(name === 'beat');
    if (name === 'beat') this.#tryUpgrade(attempt, this.#owner.getToken);
    else if (name !== 'bytes') this.#owner.onEvent(name, fields);
  }

  /** A node has responded to a probe. @param {Attempt} probe */
  #onReady({ endpoint }) {
    this.#firstEndpoint = this.#owner.endpoints.indexOf(endpoint);
    this.#startRound();
  }

  /** @param {Attempt} attempt @param {Fields} fields */
  #onOpen(attempt, fields) {
    if (attempt !== this.#active) {
      this.#active = attempt;
      this.#stopAttempts();
      this.#watchdog.start(fields.heartbeat);
      this.#probeUntil = 0;
      this.#firstEndpoint = this.#owner.endpoints.indexOf(attempt.endpoint);
      this.#stableAt = Math.min(this.#stableAt, Date.now() + STABLE_MS);
      preferTransport(attempt.transport);
    }
    if (fields.isPassive) this.#watchdog.stop();
    this.wakeWaiters();
    this.#owner.onEvent('open', fields);
    this.#tryUpgrade(attempt);
  }

  /** Tries to replace a fallback with a WebSocket. @param {Attempt} attempt @param {GetToken} [getToken] Without it, the round's token is used. */
  #tryUpgrade(attempt, getToken) {
    const { transports, mayUpgrade } = this.#owner;
    if (attempt.transport === 0 || !this.#active || !mayUpgrade() || Date.now() < this.#nextUpgrade) return;
    this.#nextUpgrade = Date.now() + UPGRADE_INTERVAL_MS;
    const start = () => attempt === this.#active && this.#start(transports, 0, attempt.endpoint);
    // Without a token, the fallback continues, as it does after any other failed upgrade.
    if (getToken) getToken().then(start, () => {});
    else start();
  }

  /** @param {Attempt} attempt @param {Fields} fields */
  #onClose(attempt, { code = 1006, reason = '' }) {
    this.#attempts.delete(attempt);
    if (this.#owner.isFinal(code)) return this.end({ code, reason });
    if (attempt === this.#active) {
      this.#deactivate();
      return this.#fail(reason || LOST, code);
    }
    // Other transports and nodes cannot help if the token is refused.
    if (code >= 4400 && !this.#active) return this.#fail(reason, code);
    if (reason) this.#reasons.add(reason);
    if (this.#plan.length) this.#startNext();
    else if (!this.#attempts.size) this.#fail([...this.#reasons].join(' ') || 'The relay cannot be reached.', code);
  }

  /** Reports a failure, and reconnects after a delay. @param {string} message @param {number} code */
  #fail(message, code) {
    const { target } = this.#owner;
    if (!this.#active) this.#markLost();
    fire(target, 'error', { message, code });
    if (target.readyState >= CLOSING) return this.end();
    this.#stopAttempts();
    this.#isBackingOff = true;
    this.#timer = setTimeout(() => this.connect(), backoff(this.#failures++));
  }
}
