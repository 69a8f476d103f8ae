// One channel of a Pusher app, with its events and presence.

import { parseJson, path } from './api.js';
import { html } from './dom.js';
import { messageFeed } from './messages.js';
import { presenceCard } from './presence.js';
import { address } from './route.js';
import { code, heading } from './widgets.js';

/** @param {unknown} value */
const asText = (value) => typeof value === 'string' ? value : JSON.stringify(value);

/**
 * Unwraps a Pusher event, so that it is shown like other messages.
 * @param {import('./messages.js').Line} line
 */
function decode(line) {
  const { event, data, user_id: user } = parseJson(line.data ?? '{}');
  return { ...line, name: event, user: user && asText(user), data: asText(data) };
}

/** @type {import('./route.js').View} */
export function showPusherChannel(root, params, signal) {
  const [app, name] = [params.get('app') ?? '', params.get('name') ?? ''];
  const resource = path('pusher', 'apps', app, 'channels', name);
  const hint = 'Pusher channels have no history, so only new events appear. The app does not see the console as a subscriber.';
  root.append(
    html('a', { class: 'back', href: address('channels') }, 'All channels'),
    heading(code(name), `A channel of Pusher app ${app}.`),
    html('div', { class: 'stack' },
      messageFeed(signal, { resource: `${resource}/stream`, hint, decode }),
      name.startsWith('presence-') && presenceCard(signal, `${resource}/presence`)));
}
