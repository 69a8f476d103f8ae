// Detects a connection that has gone silent without closing.
//
// A large WebSocket message on a slow network and a server with rare heartbeats also look like silence. So each timeout doubles the
// silence that counts as normal, and events bring it back down to the longest silence that they have recently ended.

// By default, the server sends a heartbeat every 30 s.
const SILENCE_MS = 40_000;
const SILENCE_MS_MAX = 64 * SILENCE_MS;
// Silence is measured over at least this time, because a large message may follow the events with which each transport starts.
const SAMPLE_MS = 20_000;

export class Watchdog {
  #onTimeout;
  #lastEvent = 0;
  #lastBeat = 0;
  #hasBeat = false;
  /** The shortest time between heartbeats on the last transport that had one. */
  #period = 0;
  #normalSilence = SILENCE_MS;
  #sampleStart = 0;
  /** The longest silence since `#sampleStart`. */
  #longestSilence = 0;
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
    this.#lastEvent = this.#lastBeat = this.#sampleStart = Date.now();
    this.#longestSilence = 0;
    this.#hasBeat = false;
    this.#check();
  }

  stop() {
    clearTimeout(this.#timer);
  }

  /** Records any event of the transport. @param {boolean} isBeat */
  record(isBeat) {
    const now = Date.now();
    this.#longestSilence = Math.max(this.#longestSilence, now - this.#lastEvent);
    this.#lastEvent = now;
    if (now - this.#sampleStart >= SAMPLE_MS) {
      this.#normalSilence = Math.max(SILENCE_MS, this.#longestSilence);
      this.#sampleStart = now;
      this.#longestSilence = 0;
    }
    if (!isBeat) return;
    this.#period = Math.min(this.#hasBeat ? this.#period : Infinity, now - this.#lastBeat);
    this.#hasBeat = true;
    this.#lastBeat = now;
    this.#check();
  }

  #check() {
    this.stop();
    const timeout = 2 * Math.max(Math.min(this.#normalSilence, SILENCE_MS_MAX), this.#period);
    const remaining = timeout - Math.max(0, Date.now() - this.#lastEvent);
    if (remaining > 0) {
      this.#timer = setTimeout(() => this.#check(), Math.min(remaining, SILENCE_MS));
      return;
    }
    this.#normalSilence = timeout;
    this.#onTimeout();
  }
}
