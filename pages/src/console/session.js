// The tokens that the operator has entered.

// All pages of a service share the token, but several services may share an origin below different paths.
const STORAGE_KEY = `wrs.api-token:${new URL('.', location.href).pathname}`;

/** Channel tokens by the channel's name, or its id if it has none. They are forgotten on reload. @type {Map<string, string>} */
export const channelTokens = new Map();

/** @type {(() => void)[]} */
const listeners = [];

/** Returns null if the browser blocks storage. */
function storage() {
  try {
    return sessionStorage;
  } catch {
    return null;
  }
}

// If the access rules protect this page, the token is in its address, where a reload needs it. A space there is a `+` that was not encoded.
// The tab's history keeps such addresses after signing out, so only one that was newly opened signs in.
const isRevisit = performance.getEntriesByType('navigation').some((entry) => ['reload', 'back_forward'].includes(entry.toJSON().type));
const opened = !isRevisit && new URLSearchParams(location.search).get('auth')?.replaceAll(' ', '+');
if (opened) storage()?.setItem(STORAGE_KEY, opened);
let token = opened || storage()?.getItem(STORAGE_KEY) || null;

function cleanAddress() {
  const url = new URL(location.href);
  if (token !== null || !url.searchParams.has('auth')) return;
  url.searchParams.delete('auth');
  history.replaceState(null, '', url);
}

cleanAddress();
addEventListener('popstate', cleanAddress);
// The back/forward cache restores a page with its token, although the operator may have signed out on another page.
addEventListener('pageshow', ({ persisted }) => {
  if (persisted && token !== null && !storage()?.getItem(STORAGE_KEY)) setApiToken(null);
});
// Firefox also restores that page's old copy of the storage. But it drops a cached page that receives a message.
const cachedPages = new BroadcastChannel(STORAGE_KEY);
cachedPages.onmessage = () => {};

export const apiToken = () => token;

/** Whether the server has an API token. */
export const requiresToken = () => document.getElementById('sign-in') !== null;

export const isSignedOut = () => requiresToken() && token === null;

/** Whether the server would refuse a request for `/metrics`, because the operator has not signed in. */
export const lacksTokenForMetrics = () => token === null && document.getElementById('statistics')?.dataset.access === 'token';

/** @param {{ id: string, name?: string | null }} channel The API token has rights only on channels with a name. */
export const canRead = ({ id, name }) => channelTokens.has(name ?? id) || (Boolean(name) && requiresToken());

/** @param {string | null} next Kept until the tab is closed. Null signs out. */
export function setApiToken(next) {
  token = next;
  if (next === null) {
    storage()?.removeItem(STORAGE_KEY);
    channelTokens.clear();
    cleanAddress();
    cachedPages.postMessage('signed out');
  } else {
    storage()?.setItem(STORAGE_KEY, next);
  }
  for (const listener of listeners) listener();
}

/** @param {() => void} listener */
export function onSessionChange(listener) {
  listeners.push(listener);
}
