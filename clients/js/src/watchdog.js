// Detects a connection that has gone silent without closing.

// By default, the server sends a heartbeat every 30 s.
const SILENCE_MS = 40_000;
// The timeout grows by at most this factor.
const SLACK_MAX = 64;

export class Watchdog {
  #onTimeout;
  #lastEvent = 0;
  #lastBeat = 0;
  /** The shortest time between heartbeats on this transport, or 0 before the first. */
  #period = 0;
  #slack = 1;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {() => void} onTimeout */
  constructor(onTimeout) {
    this.#onTimeout = onTimeout;
  }

  /** Whether a heartbeat is overdue. A page that wakes up does not wait for the full timeout. */
  get isOverdue() {
    return Date.now() - this.#lastEvent > SILENCE_MS;
  }

  /** Starts to watch a new transport. */
  start() {
    this.#lastEvent = this.#lastBeat = Date.now();
    this.#period = 0;
    this.#check();
  }

  stop() {
    clearTimeout(this.#timer);
  }

  /** Records any event of the transport. @param {boolean} isBeat */
  record(isBeat) {
    const now = this.#lastEvent = Date.now();
    if (!isBeat) return;
    this.#period = Math.min(this.#period || Infinity, now - this.#lastBeat) || 1;
    this.#lastBeat = now;
    this.#check();
  }

  #check() {
    this.stop();
    const timeout = 2 * Math.max(SILENCE_MS, this.#period) * this.#slack;
    const remaining = timeout - Math.max(0, Date.now() - this.#lastEvent);
    if (remaining > 0) {
      this.#timer = setTimeout(() => this.#check(), Math.min(remaining, SILENCE_MS));
      return;
    }
    // A large message on a slow network and a server with rare heartbeats also look like silence, so allow more time from now on.
    this.#slack = Math.min(SLACK_MAX, this.#slack * 2);
    this.#onTimeout();
  }
}
