// The projection of `client.live`: data from the application's backend, which the channel's messages keep current.
//
// Invariant: if the backend publishes after each commit, `data` converges on its database. A load that starts while the subscription is
// open sees every commit whose message has already arrived, and each later message is applied to its result or causes another load.
//
// A backend still works on a request that its client has given up. So an overdue load is repeated but keeps running, and the result that
// arrives first counts. At most two loads run: the first, which is nearest to the front of the backend's queue, and the latest.
import { STREAM_CLOSED } from '../src/errors.js';
import { RETRY_MS_MAX, retryDelay } from './backoff.js';
import { CLOSED_BY_CLIENT } from './health.js';
import { toMessage } from './messages.js';

/** @import { Fields } from '../src/internal.js' */
/** @import { Projection, ProjectionHost } from './internal.js' */
/** @import { Health, LiveOptions } from './types.js' */
/** @typedef {(data: any) => any} Change */
/** @typedef {{ controller: AbortController, changes: Change[], isOutdated: boolean, startedAt: number }} Load `changes` have arrived since it started. */

// A page gets its data after this time even if wrs cannot be reached.
const OPEN_WAIT_MS = 2_000;
// A load can hang, so it is repeated after this time.
const LOAD_TIMEOUT_MS = 60_000;
// Loads that hang would otherwise hold all of a browser's connections to the backend forever.
const FIRST_LOAD_MS_MAX = 300_000;
// At most this many changes wait for a load.
const BUFFER_MAX = 10_000;
// A successful load does not show that `apply` works again, so its backoff is reset only after this time without an exception.
const APPLY_RECOVERY_MS = 2 * RETRY_MS_MAX;
// A longer interval is most likely meant in milliseconds.
const INTERVAL_SECONDS_MAX = 300;

/** @implements {Projection} */
export class LiveProjection {
  since = 'now';
  /** @type {unknown} */
  #data;
  /** Whether `#data` has every change that has arrived, apart from `#hasNewMessage`. If not, a load is running or due. */
  #isCurrent = false;
  /** Whether a message that needs a load has arrived since the last load started. */
  #hasNewMessage = false;
  /** The exception of the last load, or a repeated one of a change. @type {unknown} */
  #error = null;
  #isActive = false;
  #loadsAtOpen = true;
  /** The running loads, oldest first. @type {Load[]} */
  #loads = [];
  #loadFailures = 0;
  #applyFailures = 0;
  #applyFailedAt = -Infinity;
  /** Runs while messages may not cause another load. @type {ReturnType<typeof setTimeout> | undefined} */
  #intervalTimer;
  /** Starts the next load, or reports the latest one as overdue. @type {ReturnType<typeof setTimeout> | undefined} */
  #loadTimer;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #openTimer;
  #host;
  #options;

  /** @param {ProjectionHost} host @param {LiveOptions<any, any>} options */
  constructor(host, options) {
    if (typeof options?.load !== 'function') {
      throw new TypeError('A live view needs the option `load`, which is a function.');
    }
    const interval = options.interval ?? 0;
    if (!(interval >= 0 && interval <= INTERVAL_SECONDS_MAX)) {
      throw new RangeError(`The option \`interval\` is in seconds, from 0 to ${INTERVAL_SECONDS_MAX}.`);
    }
    this.#host = host;
    this.#options = options;
  }

  resume() {
    this.#isActive = true;
    this.#waitForOpen();
  }

  pause() {
    this.#isActive = false;
    this.#stop();
  }

  reopen() {
    this.#waitForOpen();
    return false;
  }

  retry() {
    if (this.#error !== null) this.#repeat();
  }

  /** @param {Fields} event */
  handle(event) {
    if (event.type === 'open') this.#onOpen();
    else if (event.type === 'gap') this.#reload();
    else if (event.type === 'message') this.#onMessage(event);
    else if (event.type === 'close') this.#onClose(event.code);
  }

  /** @param {Health} health */
  snapshot({ status, error }) {
    const isStale = !this.#isCurrent || this.#hasNewMessage || status !== 'open';
    return {
      data: this.#data,
      isStale,
      status,
      error: this.#error ?? error,
      reload: this.#reload,
      update: this.#update,
    };
  }

  #waitForOpen() {
    clearTimeout(this.#openTimer);
    this.#openTimer = setTimeout(() => {
      this.#loadsAtOpen = true;
      this.#reload();
    }, OPEN_WAIT_MS);
  }

  #onOpen() {
    clearTimeout(this.#openTimer);
    if (this.#loadsAtOpen) this.#reload();
    this.#loadsAtOpen = false;
  }

  /** @param {Fields} event */
  #onMessage(event) {
    const { apply } = this.#options;
    const message = toMessage(event);
    if (apply) return this.#change((data) => apply(data, message));
    this.#hasNewMessage = true;
    this.#host.invalidate();
    this.#loadForMessages();
  }

  /** Starts the load that messages wait for, unless the interval or another load comes first. */
  #loadForMessages() {
    if (!this.#hasNewMessage || !this.#isCurrent || this.#intervalTimer) return;
    this.#reload();
    const { interval } = this.#options;
    if (!interval) return;
    this.#intervalTimer = setTimeout(() => {
      this.#intervalTimer = undefined;
      this.#loadForMessages();
    }, interval * 1000);
  }

  /** @param {number} code */
  #onClose(code) {
    // The last messages of a closed channel may still need their load.
    if (code === STREAM_CLOSED) return;
    if (code !== CLOSED_BY_CLIENT) {
      this.#data = undefined;
      this.#error = null;
      this.#isCurrent = false;
    }
    this.#stop();
  }

  /** Cancels all loads until the next `open`. */
  #stop() {
    clearTimeout(this.#openTimer);
    clearTimeout(this.#intervalTimer);
    this.#intervalTimer = undefined;
    this.#abort();
    this.#loadsAtOpen ||= !this.#isCurrent || this.#hasNewMessage;
  }

  /** @param {Change} change */
  #update = (change) => {
    this.#change(change);
    // Without versions, the change can be older than the data.
    if (!this.#options.apply) this.#loadAgain();
    this.#host.update();
  };

  /** @param {Change} change */
  #change(change) {
    if (this.#loads.length) {
      for (const { changes } of this.#loads) changes.push(change);
      this.#abort((load) => load.changes.length >= BUFFER_MAX);
      if (!this.#loads.length) this.#reload();
    } else if (this.#isCurrent) {
      this.#commit(this.#data, [change]);
    }
    // Otherwise a load is due. It starts after the commit that caused this change, so its result includes it.
  }

  /** Shows `data` with all changes, or without them if one throws. @param {unknown} data @param {Change[]} changes */
  #commit(data, changes) {
    try {
      this.#data = changes.reduce((before, change) => change(before), data);
      this.#host.invalidate();
    } catch (error) {
      this.#data = data;
      this.#onApplyFailure(error);
    }
  }

  /** One exception is repaired by a load. Further ones are shown, and back off. @param {unknown} error */
  #onApplyFailure(error) {
    console.error('wrs: a live view could not apply a change, and loads again.', error);
    const now = performance.now();
    this.#applyFailures = now - this.#applyFailedAt < APPLY_RECOVERY_MS ? this.#applyFailures + 1 : 0;
    this.#applyFailedAt = now;
    if (!this.#applyFailures || !this.#isActive) return this.#reload();
    this.#abort();
    this.#onFailure(error, this.#applyFailures - 1);
  }

  /** Loads after the running load, unless one is already due. */
  #loadAgain() {
    for (const load of this.#loads) load.isOutdated = true;
    if (this.#isCurrent) this.#reload();
  }

  /** Loads now, because the results of the running loads would be too old. */
  #reload = () => {
    this.#abort();
    this.#repeat();
  };

  /** Loads now, beside the first running load. */
  #repeat = () => {
    this.#abort((load) => performance.now() - load.startedAt >= FIRST_LOAD_MS_MAX);
    this.#abort((load) => load !== this.#loads[0]);
    this.#isCurrent = false;
    this.#host.invalidate();
    if (this.#isActive) this.#run();
    else this.#loadsAtOpen = true;
  };

  /** @param {(load: Load) => boolean} isUnwanted */
  #abort(isUnwanted = () => true) {
    const unwanted = this.#loads.filter(isUnwanted);
    this.#loads = this.#loads.filter((load) => !unwanted.includes(load));
    if (!this.#loads.length) clearTimeout(this.#loadTimer);
    for (const { controller } of unwanted) controller.abort();
  }

  async #run() {
    /** @type {Load} */
    const load = { controller: new AbortController(), changes: [], isOutdated: false, startedAt: performance.now() };
    this.#loads.push(load);
    clearTimeout(this.#loadTimer);
    this.#loadTimer = setTimeout(
      () => this.#onFailure(new Error(`The load has not finished within ${LOAD_TIMEOUT_MS / 1000} seconds.`)),
      LOAD_TIMEOUT_MS,
    );
    // Events that arrive together, such as an `open` and its `gap`, cause one load.
    await null;
    if (!this.#loads.includes(load)) return;
    // Only this load covers the messages so far.
    this.#loads[0].isOutdated ||= this.#hasNewMessage;
    load.isOutdated = false;
    this.#hasNewMessage = false;
    let data;
    try {
      data = await this.#options.load({ signal: load.controller.signal, previous: this.#data });
    } catch (error) {
      if (!this.#loads.includes(load)) return;
      // After a failure of the first load, such as a proxy's timeout, the latest one can still succeed.
      const isLatest = load === this.#loads[this.#loads.length - 1];
      this.#abort((other) => other === load);
      if (isLatest) this.#onFailure(error);
      return;
    }
    if (this.#loads.includes(load)) this.#onLoaded(data, load);
  }

  /** @param {unknown} data @param {Load} load */
  #onLoaded(data, load) {
    const { changes, isOutdated } = load;
    // An outdated result needs another load, and a later one that is running already serves as that.
    const successor = isOutdated && load === this.#loads[0] && this.#loads[1];
    this.#loads = this.#loads.filter((other) => other !== load);
    this.#abort((other) => other !== successor);
    this.#loadFailures = 0;
    this.#error = null;
    this.#isCurrent = !successor;
    this.#commit(data, changes);
    if (successor) return;
    if (isOutdated) this.#reload();
    else this.#loadForMessages();
  }

  /** Shows the error, and loads again after a delay. @param {unknown} error */
  #onFailure(error, earlierFailures = this.#loadFailures++) {
    clearTimeout(this.#loadTimer);
    this.#isCurrent = false;
    this.#error = error instanceof Error ? error : new Error(String(error), { cause: error });
    this.#host.invalidate();
    this.#loadTimer = setTimeout(this.#repeat, retryDelay(earlierFailures));
  }
}
