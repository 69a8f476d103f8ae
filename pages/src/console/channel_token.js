// Asks for the token of a channel on which the API token has no rights.

import { hasStatus } from './api.js';
import { html } from './dom.js';
import { channelTokens, requiresToken } from './session.js';
import { card, field, notice } from './widgets.js';

/**
 * Whether a request was refused because the channel's token is missing or wrong.
 * @param {string} label The channel's name, or its id if it has none.
 * @param {unknown} error
 */
export const lacksToken = (label, error) => hasStatus(error, 401, 403) && (channelTokens.has(label) || !requiresToken());

/**
 * @param {string} problem Why the last token was refused.
 * @param {(token: string) => void} onToken
 */
export function tokenForm(problem, onToken) {
  const input = html('input', { type: 'password', required: true, autocomplete: 'off' });
  const status = notice();
  status.show(problem);
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    onToken(input.value.trim());
  };
  const why = requiresToken() ? 'The API token has no rights on a channel without a name.' : 'Only those who have a token of this channel can read it.';
  return card('Channel token required',
    html('p', { class: 'hint' }, `${why} Paste its token to see its contents. The token is forgotten when you reload the page.`),
    status.element, html('form', { class: 'inline', submit }, field('Channel token', input), html('button', { class: 'primary' }, 'Open')));
}
