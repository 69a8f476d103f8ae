// Finds rows by a part of their name, in the lists that the API can only page through.

import { request } from './api.js';

/** The largest page of these lists. */
const PAGE_SIZE = 1000;

/**
 * @template T
 * @param {string} resource
 * @param {(row: T) => string} nameOf
 * @param {(row: T) => string[]} textsOf What a search looks at.
 */
export function nameSearch(resource, nameOf, textsOf = (row) => [nameOf(row)]) {
  let pages = 1;
  return {
    /** The number of requests that the latest search took. A list waits that many times longer, so a search adds no requests over time. */
    pages: () => pages,
    /**
     * Reads the whole list. The shortest names come first, so that an exact match is never cut off.
     * @param {string} text Letter case is ignored.
     * @param {number} limit
     * @param {AbortSignal} signal
     */
    async find(text, limit, signal) {
      /** @type {T[]} */
      let found = [];
      for (let count = 1, after; ; count++) {
        /** @type {{ data: T[], next?: string | null }} */
        const page = await request(resource, { query: { limit: PAGE_SIZE, after }, signal });
        const matches = page.data.filter((row) => textsOf(row).some((other) => other.toLowerCase().includes(text.toLowerCase())));
        found = [...found, ...matches].sort((a, b) => nameOf(a).length - nameOf(b).length || nameOf(a).localeCompare(nameOf(b))).slice(0, limit);
        if (!page.next) {
          pages = count;
          return { data: found };
        }
        after = page.next;
      }
    },
  };
}
