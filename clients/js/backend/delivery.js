// Resends a message so that a history or a queue stores it once, or the caller learns that its outcome is unknown.
import { now } from './clock.js';
import { RelayError } from './http.js';

/** @import { Http } from './http.js' */
/** @import { Publisher } from './keys.js' */

// The server remembers a key for five minutes. The last minute is the margin for a request in transit.
const RESEND_MS_MAX = 4 * 60_000;

/** Both clocks, because the monotonic one stops while the machine sleeps, and the other can be set back. */
const readClocks = () => ({ monotonic: now(), wall: Date.now() });

/** @typedef {ReturnType<typeof readClocks>} Instant */

/** @param {Instant} instant */
const millisecondsSince = ({ monotonic, wall }) => Math.ceil(Math.max(now() - monotonic, Date.now() - wall));

/** The attempts to publish one message to one channel. @template Result */
export class Delivery {
  /** @type {Result | RelayError | undefined} */
  #outcome;
  /** @type {Instant | undefined} */
  #attemptedAt;
  /** The start of the first attempt that may have stored the message. @type {Instant | undefined} */
  #uncertainSince;

  /** @param {Delivery<Result>} [earlier] Attempts at the same message, which this delivery continues. */
  constructor(earlier) {
    if (!earlier) return;
    this.#outcome = earlier.#outcome;
    this.#uncertainSince = earlier.#uncertainSince;
  }

  /** The result or the error so far. */
  get outcome() {
    return this.#outcome;
  }

  get isResent() {
    return Boolean(this.#uncertainSince);
  }

  /** Whether the message needs another attempt, and may have one. */
  get isPending() {
    if (!(this.#outcome instanceof RelayError)) return this.#outcome === undefined;
    return (
      this.#outcome.isTemporary && !(this.#uncertainSince && millisecondsSince(this.#uncertainSince) > RESEND_MS_MAX)
    );
  }

  /** Starts an attempt, and returns its `resent`, or -1 if it has none. */
  begin() {
    this.#attemptedAt = readClocks();
    return this.#uncertainSince ? millisecondsSince(this.#uncertainSince) : -1;
  }

  /** Ends an attempt. Only a receipt removes the doubt that an earlier attempt has left. @param {Result | RelayError} outcome */
  record(outcome) {
    if (!(outcome instanceof RelayError)) {
      this.#outcome = outcome;
    } else if (outcome.isUncertain || !this.#uncertainSince) {
      this.#outcome = outcome;
      if (outcome.isUncertain) this.#uncertainSince ??= this.#attemptedAt;
    } else if (!outcome.isTemporary) {
      // The other messages of the request share this error, so it is copied.
      this.#outcome = new RelayError(
        `${outcome.message} An earlier attempt may have been stored.`,
        outcome.status,
        outcome.code,
      );
      this.#outcome.isUncertain = true;
    }
  }
}

/**
 * Makes one attempt at `deliveries`, and returns the body of the response.
 * @param {Http} http @param {string} path @param {unknown} body @param {Delivery<any>[]} deliveries @param {{ key?: string, inLoop?: boolean, query?: string }} [options]
 */
export function sendAttempt(http, path, body, deliveries, { query = '', ...options } = {}) {
  const resent = Math.max(...deliveries.map((delivery) => delivery.begin()));
  return http.send('POST', `${path}?keys=strict${query}${resent < 0 ? '' : `&resent=${resent}`}`, body, {
    ...options,
    needs: 'data',
  });
}

/**
 * Publishes a stream's `body` on its channel's route with the next key of `publisher`, and returns the body of the response. `stop` ends the retries.
 * @param {Http} http @param {Publisher} publisher @param {string} path @param {unknown} body @param {{ stop?: AbortSignal }} [options]
 */
export async function publishOnce(http, publisher, path, body, { stop } = {}) {
  /** @type {Delivery<any>} */
  const delivery = new Delivery();
  publisher.settle();
  const key = publisher.nextKey();
  await retryPending(
    http,
    [delivery],
    async () => {
      delivery.record(await sendAttempt(http, path, body, [delivery], { key, inLoop: true }).catch(relayError));
    },
    { stop },
  );
  if (delivery.outcome instanceof RelayError) throw delivery.outcome;
  return delivery.outcome;
}

/** Throws `error` unless it is a `RelayError`. @param {unknown} error */
export function relayError(error) {
  if (error instanceof RelayError) return error;
  throw error;
}

/**
 * Calls `attempt` with the pending deliveries until none is left or the retries end. Each then has its outcome.
 * @template {Delivery<any>} T @param {Http} http @param {T[]} deliveries @param {(pending: T[]) => Promise<void>} attempt
 * @param {{ since?: number, stop?: AbortSignal }} options
 */
export async function retryPending(http, deliveries, attempt, options) {
  const findPending = () => deliveries.filter(({ isPending }) => isPending);
  await http
    .retry(async () => {
      const pending = findPending();
      if (pending.length) await attempt(pending);
      const errors = findPending().map(({ outcome }) => outcome);
      if (errors.length) throw errors.reduce((one, other) => (other.retryAfter > one.retryAfter ? other : one));
    }, options)
    .catch(relayError);
}
