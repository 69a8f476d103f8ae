// This connection's presence state on one channel. HTTP requests can overtake each other, so one update is in flight at a time, and
// only the newest follows it.
import { isFailure, isRefusal } from '../errors.js';
import { OPEN, fire } from '../events.js';
import { toJson } from '../json.js';

/** @import { Fields } from '../internal.js' */

// The server's limit, in bytes of JSON.
const STATE_SIZE_MAX = 1024;

export class OwnState {
  /** It is `undefined` until the first `set`. @type {unknown} */
  #value;
  #isUnsent = false;
  /** The transport on which an update is in flight. @type {unknown} */
  #sendingOn;
  #session;
  #subscription;

  /** @param {import('./session.js').Session} session @param {import('../events.js').Emitter & { channel: string }} subscription */
  constructor(session, subscription) {
    this.#session = session;
    this.#subscription = subscription;
  }

  /** @param {unknown} state */
  set(state) {
    const text = toJson(state ?? null);
    if (new TextEncoder().encode(text).length > STATE_SIZE_MAX) {
      throw new RangeError(`A state has at most ${STATE_SIZE_MAX} bytes of JSON.`);
    }
    this.#value = JSON.parse(text);
    this.send();
  }

  /** Sends the current value, if there is one and the subscription is open. */
  async send() {
    const [transport, subscription] = [this.#session.transport(), this.#subscription];
    const isOpen = () => transport === this.#session.transport() && subscription.readyState === OPEN;
    if (!transport || this.#value === undefined) return;
    this.#isUnsent = true;
    if (this.#sendingOn === transport) return;
    this.#sendingOn = transport;
    for (let failures = 0; this.#isUnsent && isOpen();) {
      this.#isUnsent = false;
      /** @type {Fields} */
      const result = await new Promise((onResult) =>
        transport.send({ op: 'state', channel: subscription.channel, state: this.#value }, onResult),
      );
      if (!isFailure(result)) failures = 0;
      if (!isFailure(result) || !isOpen()) continue;
      const { status = 0, code, message = code } = result;
      fire(subscription, 'error', { message, code: status });
      if (isRefusal(status)) continue;
      this.#isUnsent = true;
      await this.#session.link.pause(failures++);
    }
    if (this.#sendingOn === transport) this.#sendingOn = null;
  }
}
