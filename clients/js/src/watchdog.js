// Detects a connection that has gone silent without closing. The timeout is one and a half heartbeat intervals plus ten seconds.
//
// A large WebSocket message on a slow network, a throttled tab and a server with rare, unannounced heartbeats also look like silence. So
// each timeout doubles the next one. Only heartbeats reset it, because a message does not show when the next event is due.

// A heartbeat may be this late.
const DELAY_MS = 10_000;
// The longest normal silence if the server announces no interval. Its default is 30 s. The timeout is then twice this time.
const SILENCE_MS = 40_000;
const EXTENDED_MS_MAX = 128 * SILENCE_MS;
// Heartbeats are observed for at least this long, because those that wait behind a large message arrive together.
const SAMPLE_MS = 20_000;

export class Watchdog {
  #onTimeout;
  /** The announced milliseconds between heartbeats, or 0. */
  #interval = 0;
  /** The timeout that earlier timeouts or late heartbeats call for, or 0. A new transport keeps it. */
  #extendedTimeout = 0;
  #lastEvent = 0;
  #lastBeat = 0;
  #sampleStart = 0;
  /** The longest wait for a heartbeat since `#sampleStart`. */
  #longestWait = 0;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /** @param {() => void} onTimeout */
  constructor(onTimeout) {
    this.#onTimeout = onTimeout;
  }

  /** Whether a heartbeat may be overdue. A page that wakes up does not wait for the full timeout. */
  get isOverdue() {
    return Date.now() - this.#lastEvent > Math.min(this.#normalSilence(), SILENCE_MS);
  }

  /** Starts to watch a new transport. @param {number} [interval] The milliseconds between its heartbeats, if they are known. */
  start(interval = 0) {
    this.#interval = interval;
    this.#lastEvent = this.#lastBeat = this.#sampleStart = Date.now();
    this.#longestWait = 0;
    this.#check();
  }

  stop() {
    clearTimeout(this.#timer);
  }

  /** Records any event of the transport. @param {boolean} isBeat */
  record(isBeat) {
    const now = (this.#lastEvent = Date.now());
    if (!isBeat) return;
    this.#longestWait = Math.max(this.#longestWait, now - this.#lastBeat);
    this.#lastBeat = now;
    if (now - this.#sampleStart >= SAMPLE_MS) {
      this.#extendedTimeout = this.#longestWait > this.#normalSilence() ? 2 * this.#longestWait : 0;
      this.#sampleStart = now;
      this.#longestWait = 0;
    }
    this.#check();
  }

  #normalSilence() {
    return this.#interval ? this.#interval + DELAY_MS : SILENCE_MS;
  }

  #check() {
    this.stop();
    const timeout = Math.max(
      this.#interval ? 1.5 * this.#interval + DELAY_MS : 2 * SILENCE_MS,
      Math.min(this.#extendedTimeout, EXTENDED_MS_MAX),
    );
    const remaining = timeout - Math.max(0, Date.now() - this.#lastEvent);
    if (remaining > 0) {
      this.#timer = setTimeout(() => this.#check(), Math.min(remaining, SILENCE_MS));
      return;
    }
    this.#extendedTimeout = 2 * timeout;
    this.#onTimeout();
  }
}
