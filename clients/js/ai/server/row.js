// One conversation in the application's store. Every change is a compare-and-set, so backends need no lock.
import { isDeepStrictEqual } from 'node:util';
import { warn } from '../../backend/http.js';
import { Refusal } from './refusal.js';
import { toState } from './state.js';

/** @import { State } from '../internal.js' */
/** @import { ChatStore } from './types.js' */

// Each conflict means that another save has succeeded, and a turn has only a few.
const CONFLICTS_MAX = 20;
// `JSON.stringify` escapes a surrogate only if it has no partner. An escaped backslash is matched so that it cannot start an escape.
const NUL_OR_LONE_SURROGATE = /(\\\\)|\\u(?:0000|d[89a-f][\da-f]{2})/g;

/** Replaces the characters that a column such as PostgreSQL's `jsonb` refuses. Returns `null` if there are none. @param {State} state @returns {State | null} */
function withStorableText(state) {
  const json = JSON.stringify(state);
  const replaced = json.replace(NUL_OR_LONE_SURROGATE, (match, backslash) => backslash ?? '\ufffd');
  return replaced === json ? null : JSON.parse(replaced);
}

export class Row {
  #store;
  #user;
  #id;
  #onChange;
  #hasStartedUpdate = false;

  /** @param {ChatStore<unknown>} store @param {string} user @param {string} id @param {(before: State, after: State) => void} onChange Called after a change that tabs can see. */
  constructor(store, user, id, onChange) {
    this.#store = store;
    this.#user = user;
    this.#id = id;
    this.#onChange = onChange;
  }

  /** Work that has failed or stalled after this point was held up by the store, and not by wrs. */
  get hasStartedUpdate() {
    return this.#hasStartedUpdate;
  }

  async load() {
    return (await this.#read()).state;
  }

  /** Saves and returns the result of `change`, unless that is `null`. @param {(state: State) => State | null} change */
  async update(change) {
    this.#hasStartedUpdate = true;
    for (let conflicts = 0; conflicts < CONFLICTS_MAX; conflicts++) {
      const { state, version } = await this.#read();
      const next = change(state);
      if (!next) return null;
      const saved = await this.#write(next, version);
      if (!saved) continue;
      if (next.messages !== state.messages || next.stream !== state.stream) this.#onChange(state, next);
      return saved;
    }
    throw new Refusal('unavailable', `The store has refused ${CONFLICTS_MAX} saves in a row.`);
  }

  /** Returns what was saved, or `null` after a conflict. @param {State} state @param {unknown} version @returns {Promise<State | null>} */
  async #write(state, version) {
    let isSaved;
    try {
      isSaved = await this.#store.save(this.#user, this.#id, state, version);
    } catch (error) {
      if (await this.#hasSaved(state, version)) {
        warn(`The store has saved the chat ${this.#id} of ${this.#user}, but has reported an error.`, error);
        return state;
      }
      const storable = withStorableText(state);
      if (!storable) throw error;
      const saved = await this.#write(storable, version);
      if (saved) {
        warn(
          `The store has refused the chat ${this.#id} of ${this.#user}, so NUL characters and lone surrogates were replaced.`,
          error,
        );
      }
      return saved;
    }
    if (typeof isSaved !== 'boolean') throw new TypeError('store.save must return true or false.');
    return isSaved ? state : null;
  }

  /** Whether a save that has thrown has taken effect, as when only its response was lost. @param {State} state @param {unknown} version */
  async #hasSaved(state, version) {
    const row = await this.#read().catch(() => null);
    return (
      row !== null &&
      !isDeepStrictEqual(row.version, version) &&
      isDeepStrictEqual(row.state, JSON.parse(JSON.stringify(state)))
    );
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
