// An immutable snapshot with listeners, which hear of a burst of changes once.
import { beforeNextFrame } from './frame.js';

/**
 * Calls the application. An exception is reported as uncaught, so that it cannot keep an event from other views.
 * @template Value @param {((value: Value) => void) | undefined} callback @param {Value} value
 */
export function callGuarded(callback, value) {
  try {
    callback?.(value);
  } catch (error) {
    setTimeout(() => {
      throw error;
    });
  }
}

/** @template {Record<string, any>} Snapshot */
export class Observable {
  #snapshot;
  #isOutdated = false;
  /** Each listener is wrapped, so that one function can subscribe twice. @type {Set<{ listener: (snapshot: Snapshot) => void }>} */
  #entries = new Set();
  #compute;
  #onUseChanged;

  /** @param {() => Snapshot} compute @param {() => void} onUseChanged Runs after the first listener has come, and after the last has left. */
  constructor(compute, onUseChanged) {
    this.#compute = compute;
    this.#onUseChanged = onUseChanged;
    this.#snapshot = compute();
  }

  get hasListeners() {
    return this.#entries.size > 0;
  }

  /** With listeners, this is the snapshot that they got last. */
  get() {
    if (!this.hasListeners) this.#flush();
    return this.#snapshot;
  }

  /** @param {(snapshot: Snapshot) => void} listener */
  subscribe(listener) {
    const snapshot = this.get();
    const entry = { listener };
    this.#entries.add(entry);
    if (this.#entries.size === 1) this.#onUseChanged();
    callGuarded(listener, snapshot);
    return () => {
      if (this.#entries.delete(entry) && !this.hasListeners) this.#onUseChanged();
    };
  }

  /** Notifies the listeners before the next frame. */
  invalidate() {
    this.#isOutdated = true;
    if (this.hasListeners) beforeNextFrame(this.#flush);
  }

  /** Notifies the listeners now. */
  update() {
    this.#isOutdated = true;
    this.#flush();
  }

  #flush = () => {
    if (!this.#isOutdated) return;
    this.#isOutdated = false;
    const next = this.#compute();
    if (Object.keys(next).every((name) => Object.is(next[name], this.#snapshot[name]))) return;
    this.#snapshot = next;
    for (const entry of [...this.#entries]) {
      // A listener can remove another one, or cause a newer snapshot.
      if (this.#entries.has(entry) && this.#snapshot === next) callGuarded(entry.listener, next);
    }
  };
}

/**
 * Builds the object that applications get: `get`, `subscribe`, and the values and methods of the current snapshot. Its functions need no `this`.
 * @template {Record<string, any>} Snapshot
 * @param {() => Snapshot} get @param {(listener: (snapshot: Snapshot) => void) => () => void} subscribe
 * @returns {import('./types.js').View<Snapshot>}
 */
export function expose(get, subscribe) {
  const initial = get();
  const view = { get, subscribe, initial };
  for (const [name, value] of Object.entries(initial)) {
    const member =
      typeof value === 'function'
        ? { value: (/** @type {unknown[]} */ ...all) => get()[name](...all) }
        : { get: () => get()[name] };
    Object.defineProperty(view, name, { ...member, enumerable: true });
  }
  return /** @type {import('./types.js').View<Snapshot>} */ (view);
}
