// Keeps a task that crashes its process from using up the attempts of the tasks beside it.
//
// A crash ends all leases of a process, so the culprit and its neighbours look alike. A task whose lease was lost is a suspect from its
// third attempt on, and a process runs one suspect at a time. Earlier attempts run as usual, so one crash does not slow down the work.
import { now, sleep } from './clock.js';

/** @import { Leased, Outcome } from './slots.js' */

const SUSPECT_ATTEMPT_MIN = 3;
// A crash would also cost the last attempt of a suspect that is leased only to be released. So nothing is leased at first, when most
// culprits crash. The pause ends, because a suspect can be a long and healthy task.
const LEASING_PAUSE_MS = 10_000;
const RELEASE_DELAY_MS_MIN = 1000;
const RELEASE_DELAY_MS_MAX = 3000;
const CHECK_SECONDS = 0.02;

/** @param {Leased} task */
export const isSuspect = ({ leaseLost, attempt }) => leaseLost === true && attempt >= SUSPECT_ATTEMPT_MIN;

/** Gives back a suspect that cannot run now. Random delays let suspects return one by one. @returns {Outcome} */
export function postponement() {
  const delay = RELEASE_DELAY_MS_MIN + Math.random() * (RELEASE_DELAY_MS_MAX - RELEASE_DELAY_MS_MIN);
  return { action: 'release', options: { delay: `${Math.round(delay)}ms` } };
}

class Quarantine {
  #isOccupied = false;
  #pausedUntil = 0;
  #openRequests = 0;

  /** Whether a suspect runs, or is about to. */
  get isOccupied() {
    return this.#isOccupied;
  }

  get pausesLeasing() {
    return this.#isOccupied && now() < this.#pausedUntil;
  }

  /** Call it before a request that leases tasks or reports a result. A crash during such a request can cost an attempt. */
  beginRequest() {
    this.#openRequests += 1;
  }

  /** Call it once the tasks of the response are started or are being released. */
  endRequest() {
    this.#openRequests -= 1;
  }

  /** Occupies the quarantine until `leave`, and resolves when the suspect may start. */
  async enter() {
    this.#isOccupied = true;
    this.#pausedUntil = Infinity;
    while (this.#openRequests) await sleep(CHECK_SECONDS);
    this.#pausedUntil = now() + LEASING_PAUSE_MS;
  }

  leave() {
    this.#isOccupied = false;
  }

  /** Resolves when tasks may be leased, or at `stop`. @param {AbortSignal} stop */
  async endOfPause(stop) {
    while (this.pausesLeasing && !stop.aborted) await sleep(CHECK_SECONDS);
  }
}

/** A crash ends all workers of the process, so they share it. */
export const quarantine = new Quarantine();
