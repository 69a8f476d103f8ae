// Finds the dispatcher of undici that `fetch` would use. Calling it directly saves the streams and objects of `fetch`, which cost more than a short job.
//
// Its place is not documented. So whatever this module does not recognize gets `fetch`.

/** @import { Dispatcher } from './internal.js' */

// Another major version of undici can have another interface.
const IS_KNOWN_UNDICI = process.versions.undici?.startsWith('8.');

// A program can load further versions of undici, but `fetch` reads only the symbol of its own.
const GLOBAL_DISPATCHER = Symbol.for('undici.globalDispatcher.2');

/** The `fetch` that was last checked. @type {{ fetch?: unknown, isBuiltIn: boolean }} */
let checked = { isBuiltIn: false };

function isFetchBuiltIn() {
  const { fetch } = globalThis;
  // In a sandbox such as Jest's, `fetch` comes from another context, and reads the globals of that one.
  if (fetch !== checked.fetch) {
    checked = {
      fetch,
      isBuiltIn: fetch instanceof Function && /internal\/deps\/undici|lazyUndici/.test(String(fetch)),
    };
  }
  return checked.isBuiltIn;
}

/** A program can replace `fetch` or the dispatcher at any time, so call this for each request. @returns {Dispatcher | undefined} */
export function findDispatcher() {
  if (!IS_KNOWN_UNDICI || !isFetchBuiltIn()) return undefined;
  const globals = /** @type {any} */ (globalThis);
  // Node.js loads undici, which installs its default dispatcher, at the first use of one of its classes.
  const dispatcher = globals[GLOBAL_DISPATCHER] ?? (new Headers() && globals[GLOBAL_DISPATCHER]);
  return typeof dispatcher?.dispatch === 'function' ? dispatcher : undefined;
}
