// The messages of all channels that match a pattern.

import { html } from './dom.js';
import { filters, searchInput } from './list.js';
import { messageFeed } from './messages.js';
import { address } from './route.js';
import { heading, select } from './widgets.js';

/** @type {import('./route.js').View} */
export function showWildcard(root, params, signal) {
  const body = html('div', { class: 'stack' });
  let shown = new AbortController();

  function watch() {
    shown.abort();
    shown = new AbortController();
    const pattern = params.get('pattern') ?? '';
    // The server would create a channel for a plain name.
    if (!/^[^,]*\*[^,]*$/.test(pattern)) return body.replaceChildren(html('p', { class: 'empty' }, 'Enter a pattern with a *, such as device:*.'));
    const hint = 'The console is not a client of these channels, and does not keep them from expiring.';
    body.replaceChildren(messageFeed(AbortSignal.any([signal, shown.signal]), { resource: 'stream', pattern, since: params.get('since') ?? '', hint }));
  }

  const form = filters(params, signal, watch, {
    Pattern: searchInput('pattern', 'device:*'),
    'Start with': select([['', 'New messages'], ['-1', 'The latest of each channel']], { name: 'since' }),
  });
  root.append(html('a', { class: 'back', href: address('channels') }, 'All channels'),
    heading('Watch a pattern', 'Follow many channels at once. Their namespace must allow wildcards.'), form, body);
  watch();
}
