// The form that asks for the API token, and the button that forgets it.

import { describe, hasStatus, request } from './api.js';
import { byId } from './dom.js';
import { setApiToken } from './session.js';

/** @param {Event} event */
async function signIn(event) {
  event.preventDefault();
  const input = /** @type {HTMLInputElement} */ (byId('api-token'));
  const token = input.value.trim();
  byId('sign-in-error').textContent = '';
  // This route needs the API token whatever the access rules say. It can return 503 only after that check.
  const error = await request('log-level', { token }).then(() => null, (error) => error);
  if (error && !hasStatus(error, 503)) {
    // A header cannot carry other characters, so the request was not even sent.
    const isInvalid = hasStatus(error, 401, 403) || /[^ -~]/.test(token);
    byId('sign-in-error').textContent = isInvalid ? 'This is not the API token. Check the file secrets/api-token, or WRS_AUTH_TOKEN.' : describe(error);
    input.select();
    return;
  }
  input.value = '';
  setApiToken(token);
}

/** @param {string} reason Shown in the form. */
export function signOut(reason = '') {
  byId('sign-in-error').textContent = reason;
  setApiToken(null);
}

export function setUpSignIn() {
  byId('sign-in').addEventListener('submit', signIn);
  byId('sign-out').addEventListener('click', () => signOut());
}
