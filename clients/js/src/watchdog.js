// Detects a connection that has gone silent without closing.
//
// A large WebSocket message on a slow network and a server with rare heartbeats also look like silence. So each timeout doubles the
// silence that counts as normal. Only a heartbeat resets it, because a message does not show when the next event is due.

// By default, the server sends a heartbeat every 30 s.
const SILENCE_MS = 40_000;
const SILENCE_MS_MAX = 64 * SILENCE_MS;
// The time between heartbeats is measured over at least this long, because those that wait behind a large message arrive together.
const SAMPLE_MS = 20_000;

export class Watchdog {
  #onTimeout;
  #lastEvent = 0;
  #normalSilence = SILENCE_MS;
  #sampleStart = 0;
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
    this.#lastEvent = this.#sampleStart = Date.now();
    this.#check();
  }

  stop() {
    clearTimeout(this.#timer);
  }

  /** Records any event of the transport. @param {boolean} isBeat */
  record(isBeat) {
    const now = (this.#lastEvent = Date.now());
    if (!isBeat) return;
    if (now - this.#sampleStart >= SAMPLE_MS) {
      this.#normalSilence = Math.max(SILENCE_MS, now - this.#sampleStart);
      this.#sampleStart = now;
    }
    this.#check();
  }

  #check() {
    this.stop();
    const timeout = 2 * Math.min(this.#normalSilence, SILENCE_MS_MAX);
    const remaining = timeout - Math.max(0, Date.now() - this.#lastEvent);
    if (remaining > 0) {
      this.#timer = setTimeout(() => this.#check(), Math.min(remaining, SILENCE_MS));
      return;
    }
    this.#normalSilence = timeout;
    this.#onTimeout();
  }
}
