// Shows the view that the address names, or the home page.

import { hasStatus } from './api.js';
import { showBans } from './bans.js';
import { showChannel } from './channel.js';
import { showChannels } from './channels.js';
import { showConnections } from './connections.js';
import { byId, html } from './dom.js';
import { showHome } from './home.js';
import { onSample, startSampling } from './metrics.js';
import { showNamespaces } from './namespaces.js';
import { showNodes } from './nodes.js';
import { showOverview } from './overview.js';
import { showPusherChannel } from './pusher_channel.js';
import { showQueues } from './queues.js';
import { showRefusals } from './refusals.js';
import { address, currentRoute, markTab } from './route.js';
import { apiToken, isSignedOut, onSessionChange, requiresToken } from './session.js';
import { setUpSignIn, signOut } from './sign_in.js';
import { showTask } from './task.js';
import { showWebhooks } from './webhooks.js';
import { heading } from './widgets.js';
import { showWildcard } from './wildcard.js';

/** `needsToken`: the server refuses the view's routes unless it has an API token. */
const VIEWS = [
  { name: 'overview', title: 'Overview', show: showOverview },
  { name: 'channels', title: 'Channels', show: showChannels },
  { name: 'channel', title: 'Channel', show: showChannel, tab: 'channels' },
  { name: 'wildcard', title: 'Watch a pattern', show: showWildcard, tab: 'channels', needsToken: true },
  { name: 'pusher-channel', title: 'Pusher channel', show: showPusherChannel, tab: 'channels', needsToken: true },
  { name: 'queues', title: 'Queues', show: showQueues },
  { name: 'task', title: 'Task', show: showTask, tab: 'queues' },
  { name: 'namespaces', title: 'Namespaces', show: showNamespaces, needsToken: true },
  { name: 'connections', title: 'Connections', show: showConnections, needsToken: true },
  { name: 'refusals', title: 'Refusals', show: showRefusals, needsToken: true },
  { name: 'bans', title: 'Bans', show: showBans, needsToken: true },
  { name: 'webhooks', title: 'Webhooks', show: showWebhooks },
  { name: 'nodes', title: 'Nodes', show: showNodes },
];
const HOME_TITLE = document.title;

let shown = new AbortController();
let session = new AbortController();

/** @param {string} title */
function tokenNotSet(title) {
  const text = 'This view is only for operators, so it needs an API token. Set auth and auth-token-file in the configuration, and restart the server. ';
  return [heading(title, null), html('div', { class: 'panel card' }, html('p', { class: 'empty' }, text, html('a', { href: 'readme#users/kinds-of-token' }, 'Read about authentication'), '.'))];
}

/** @param {boolean} movesFocus */
function render(movesFocus) {
  const route = currentRoute();
  const wanted = VIEWS.find(({ name }) => name === route.view);
  const view = isSignedOut() ? undefined : wanted;
  const root = byId('view');
  shown.abort();
  shown = new AbortController();
  root.replaceChildren();
  root.hidden = !view;
  byId('home').hidden = Boolean(view);
  byId('console').hidden = isSignedOut();
  if (requiresToken()) byId('sign-in').hidden = !isSignedOut();
  document.title = view ? `${view.title} · wrs` : HOME_TITLE;
  markTab(view?.tab ?? view?.name ?? '');

  if (!view) showHome(shown.signal);
  else if (view.needsToken && !requiresToken()) root.append(...tokenNotSet(view.title));
  else view.show(root, route.params, shown.signal);

  if (movesFocus) scrollTo(0, 0);
  if (wanted && isSignedOut()) byId('api-token').focus();
  else if (movesFocus) (root.querySelector('h1') ?? byId('main')).focus({ preventScroll: true });
}

function startSession() {
  session.abort();
  session = new AbortController();
  startSampling(session.signal);
  onSample(session.signal, (error) => {
    if (requiresToken() && apiToken() !== null && hasStatus(error, 401)) signOut('The API token is no longer valid.');
  });
}

if (requiresToken()) setUpSignIn();
onSessionChange(() => {
  if (!isSignedOut() && !currentRoute().view) history.pushState(null, '', address('overview'));
  startSession();
  render(true);
});
addEventListener('hashchange', () => render(true));
// Following the link would replace the view's address.
document.querySelector('.skip')?.addEventListener('click', (event) => {
  event.preventDefault();
  (byId('view').querySelector('h1') ?? byId('main')).focus();
});
startSession();
render(false);
