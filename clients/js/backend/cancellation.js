// Tells a handler that it should end, and notices if it does not.
import { warn } from './http.js';

/** @import { TimerGroup } from './clock.js' */
/** @import { Http } from './http.js' */
/** @typedef {'time-limit' | 'stop-timeout'} Limit */

const STUCK_SECONDS = 10;
const TIME_LIMIT_ERROR = 'TimeoutError';

/** The key is a task's `cancelled`, which a copy of the task has too. @type {WeakMap<AbortSignal, Http>} */
const leasingClients = new WeakMap();

/** The client that has leased a task, unless it is from a webhook. @param {AbortSignal} cancelled */
export const leasingClient = (cancelled) => leasingClients.get(cancelled);

/** Whether the time limit has aborted a task's `cancelled`. @param {AbortSignal} cancelled */
export const hasTimedOut = (cancelled) => cancelled.reason?.name === TIME_LIMIT_ERROR;

/** @param {number | undefined} seconds */
export const timeLimitText = (seconds) => `The handler exceeded its time limit of ${seconds} seconds`;

/** The cancellation of one attempt. */
export class Cancellation {
  #http;
  #cursor;
  #timers;
  #onStuck;
  /** An `AbortSignal` is slow to create, and most handlers never ask for theirs. @type {AbortController | undefined} */
  #controller;
  #isWatched = false;
  /** @type {Limit | undefined} */
  #limit;
  /** @type {(() => void)[]} */
  #timerCancellers = [];

  /** @param {Http} http @param {string} cursor @param {TimerGroup} timers @param {(error: Error) => void} onStuck */
  constructor(http, cursor, timers, onStuck) {
    this.#http = http;
    this.#cursor = cursor;
    this.#timers = timers;
    this.#onStuck = onStuck;
  }

  /** The value of `task.cancelled`. */
  get signal() {
    this.#isWatched = true;
    const { signal } = (this.#controller ??= new AbortController());
    leasingClients.set(signal, this.#http);
    return signal;
  }

  /** Whether the handler may have returned because it was cancelled, without finishing its work. */
  get isSeen() {
    return this.#isWatched && Boolean(this.#controller?.signal.aborted);
  }

  /** The first limit that the attempt has reached. */
  get limit() {
    return this.#limit;
  }

  /** The limit counts from now, whatever else cancels the handler meanwhile. @param {number} seconds */
  startTimeLimit(seconds) {
    this.#after(seconds, () =>
      this.#reach('time-limit', 'its time limit', new DOMException(timeLimitText(seconds), TIME_LIMIT_ERROR)),
    );
  }

  reachStopTimeout() {
    this.#reach('stop-timeout', 'the stop timeout', new DOMException('The worker is stopping', 'AbortError'));
  }

  loseLease() {
    if (this.#limit) return;
    this.#after(STUCK_SECONDS, () =>
      warn(`The handler of task ${this.#cursor} still runs ${STUCK_SECONDS} seconds after its cancellation.`),
    );
    this.#abort();
  }

  /** Call it when the handler has ended. */
  end() {
    for (const cancel of this.#timerCancellers) cancel();
  }

  /** @param {Limit} limit @param {string} name @param {Error} reason */
  #reach(limit, name, reason) {
    if (this.#limit) return;
    this.#limit = limit;
    warn(`Task ${this.#cursor} has reached ${name}, and its handler is cancelled.`);
    this.#after(STUCK_SECONDS, () =>
      this.#onStuck(
        new Error(
          `The handler of task ${this.#cursor} is stuck: it still runs ${STUCK_SECONDS} seconds after ${name}.`,
        ),
      ),
    );
    this.#abort(reason);
  }

  /** @param {Error} [reason] */
  #abort(reason) {
    (this.#controller ??= new AbortController()).abort(reason);
  }

  /** @param {number} seconds @param {() => void} callback */
  #after(seconds, callback) {
    this.#timerCancellers.push(this.#timers.start(seconds, callback));
  }
}
