// One conversation in the application's store. Every change is a compare-and-set, so backends need no lock.
import { Refusal } from './refusal.js';
import { toState } from './state.js';

/** @import { State } from '../internal.js' */
/** @import { ChatStore } from './types.js' */

// Each conflict means that another save has succeeded, and a turn has only a few.
const CONFLICTS_MAX = 20;

export class Row {
  #store;
  #user;
  #id;
  #onChange;

  /** @param {ChatStore<unknown>} store @param {string} user @param {string} id @param {() => void} onChange Called after a change that tabs can see. */
  constructor(store, user, id, onChange) {
    this.#store = store;
    this.#user = user;
    this.#id = id;
    this.#onChange = onChange;
  }

  async load() {
    return (await this.#read()).state;
  }

  /** Saves and returns the result of `change`, unless that is `null`. @param {(state: State) => State | null} change */
  async update(change) {
    for (let conflicts = 0; conflicts < CONFLICTS_MAX; conflicts++) {
      const { state, version } = await this.#read();
      const next = change(state);
      if (!next) return null;
      const isSaved = await this.#store.save(this.#user, this.#id, next, version);
      if (typeof isSaved !== 'boolean') throw new TypeError('store.save must return true or false.');
      if (!isSaved) continue;
      if (next.messages !== state.messages || next.stream !== state.stream) this.#onChange();
      return next;
    }
    throw new Refusal('unavailable', `The store has refused ${CONFLICTS_MAX} saves in a row.`);
  }

  async #read() {
    const row = await this.#store.load(this.#user, this.#id);
    // A value that is still JSON text must not count as an empty conversation, which the next save would make it.
    if (row && (!Array.isArray(row.value?.messages) || (row.version ?? null) === null)) {
      throw new TypeError('store.load must return null or { version, value }, where value is the saved object.');
    }
    return { state: toState(row?.value), version: row ? row.version : null };
  }
}
