// The clients' clock. Importing this module replaces the timers of the process with ones that run at an adjustable speed.
//
// The server's clock stays real. The speed is never below 1, so a client can only overstate the time since a first attempt, which is safe.

import { syncBuiltinESMExports } from 'node:module';
import timerPromises from 'node:timers/promises';

export const FULL_SPEED = 50;
const POLL_MS = 10;

const { setTimeout: setRealTimeout, clearTimeout: clearRealTimeout } = globalThis;
export const realNow = performance.now.bind(performance);
export const realDate = Date.now;

let speed = FULL_SPEED;
let changedAt = { real: realNow(), virtual: realNow() };
const pending = new Set();
const speedListeners = new Set();

const now = () => changedAt.virtual + (realNow() - changedAt.real) * speed;

export const currentSpeed = () => speed;
export const onSpeedChange = (listener) => speedListeners.add(listener);

export function setSpeed(value) {
  if (value === speed) return;
  changedAt = { virtual: now(), real: realNow() };
  speed = value;
  for (const timer of pending) timer.schedule();
  for (const listener of speedListeners) listener(speed);
}

export const realSleep = (ms) => new Promise((resolve) => { setRealTimeout(resolve, ms); });

/** Waits until `condition` holds, for at most `ms` of real time. Returns whether it holds. */
export async function waitUntil(condition, ms, pollMs = POLL_MS) {
  const deadline = realNow() + ms;
  while (!await condition()) {
    if (realNow() > deadline) return false;
    await realSleep(pollMs);
  }
  return true;
}

/** Has the methods of Node's `Timeout`, which `fetch` uses too. */
class Timer {
  #callback;
  #delay;
  #deadline = 0;
  #real;
  #hasRef = true;

  constructor(callback, delay) {
    this.#callback = callback;
    this.#delay = Number(delay) || 0;
    this.refresh();
  }

  refresh() {
    this.#deadline = now() + this.#delay;
    pending.add(this);
    this.schedule();
    return this;
  }

  schedule() {
    clearRealTimeout(this.#real);
    this.#real = setRealTimeout(() => {
      pending.delete(this);
      this.#callback();
    }, Math.max(0, Math.ceil((this.#deadline - now()) / speed)));
    if (!this.#hasRef) this.#real.unref();
  }

  cancel() {
    pending.delete(this);
    clearRealTimeout(this.#real);
  }

  unref() {
    this.#hasRef = false;
    this.#real.unref();
    return this;
  }
}

const dateOffset = realDate() - now();
performance.now = now;
Date.now = () => Math.floor(dateOffset + now());
globalThis.setTimeout = (callback, delay, ...args) => new Timer(() => callback(...args), delay);
globalThis.clearTimeout = (timer) => (timer instanceof Timer ? timer.cancel() : clearRealTimeout(timer));

AbortSignal.timeout = (delay) => {
  const controller = new AbortController();
  new Timer(() => controller.abort(new globalThis.DOMException('The operation timed out.', 'TimeoutError')), delay).unref();
  return controller.signal;
};

timerPromises.setTimeout = (delay, value, { signal } = {}) => new Promise((resolve, reject) => {
  signal?.throwIfAborted();
  const timer = new Timer(() => {
    signal?.removeEventListener('abort', abort);
    resolve(value);
  }, delay);
  function abort() {
    timer.cancel();
    reject(signal.reason);
  }
  signal?.addEventListener('abort', abort, { once: true });
});
syncBuiltinESMExports();
// The source of the timers in clients/js/backend/clock.js.
Object.getPrototypeOf(timerPromises.scheduler).wait = (delay, options) => timerPromises.setTimeout(delay, undefined, options);

/** Waits for seconds of the clients' time. */
export const sleep = (seconds, signal) => timerPromises.setTimeout(seconds * 1000, undefined, { signal });
