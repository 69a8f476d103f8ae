// Finds the dispatcher of undici that `fetch` would use. Calling it directly saves the streams and objects of `fetch`, which cost more than a short job.
//
// Its place is not documented. So whatever this module does not recognize gets `fetch`.

/** @import { Dispatcher } from './internal.js' */

/** The version of the dispatcher's interface, by the major version of the undici in Node.js. @type {Record<string, 1 | 2 | undefined>} */
const INTERFACES = { 5: 1, 6: 1, 7: 1, 8: 2 };

export const dispatcherInterface = INTERFACES[parseInt(process.versions.undici ?? '', 10)];

// A program can load further versions of undici, but `fetch` reads only the symbol of its own.
const GLOBAL_DISPATCHER = Symbol.for(`undici.globalDispatcher.${dispatcherInterface}`);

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
  if (!dispatcherInterface || !isFetchBuiltIn()) return undefined;
  const globals = /** @type {any} */ (globalThis);
  // Node.js loads undici, which installs its default dispatcher, at the first use of one of its classes.
  const dispatcher = globals[GLOBAL_DISPATCHER] ?? (new Headers() && globals[GLOBAL_DISPATCHER]);
  return typeof dispatcher?.dispatch === 'function' ? dispatcher : undefined;
}
