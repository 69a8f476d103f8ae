// The console's addresses, such as `#/connections?user=ada`. They can be bookmarked and never contain a token.

import { queryString } from './api.js';
import { byId } from './dom.js';

/**
 * Shows one page of the console in `root` until `signal` is aborted.
 * @typedef {(root: HTMLElement, params: URLSearchParams, signal: AbortSignal) => void} View
 */

/**
 * @param {string} view
 * @param {Record<string, string | undefined>} params
 */
export const address = (view, params = {}) => `#/${view}${queryString(params)}`;

/** The view is empty on the home page. */
export function currentRoute() {
  const [, view = '', query = ''] = /^#\/([^?]*)(.*)$/.exec(location.hash) ?? [];
  return { view, params: new URLSearchParams(query) };
}

/** @param {URLSearchParams} params Stored in the address, without reloading the view. */
export function saveParams(params) {
  history.replaceState(null, '', address(currentRoute().view, Object.fromEntries(params)));
}

/** @param {string} view Its tab becomes the current one. */
export function markTab(view) {
  for (const link of byId('tabs').querySelectorAll('a')) link.ariaCurrent = link.hash === address(view) ? 'true' : null;
}
