// The chat's page. One connection carries all rooms, their presence and the personal feed.
import { connect } from 'wrs-client';

/** @typedef {{ session: string, user: string, moderator: boolean, relay: string, rooms: string[] }} Account */
/** @typedef {import('wrs-client').Subscription<{ moderator: boolean }>} Subscription */
/** @typedef {{ subscription: Subscription, button: HTMLElement, messages: HTMLElement }} Room */

const MESSAGES_MAX = 200;

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** Strings become text nodes, so that users cannot inject HTML. @param {string} tag @param {(string | Node)[]} children */
function element(tag, ...children) {
  const node = document.createElement(tag);
  node.append(...children);
  return node;
}

/** @param {{ message: string }} error */
function showError({ message }) {
  byId('error').textContent = message;
}

/** Passes a form's text to `action`, and puts it back if that fails. @param {string} id @param {(text: string) => unknown} action */
function onSubmit(id, action) {
  const input = /** @type {HTMLInputElement} */ (byId(id).querySelector('input'));
  byId(id).onsubmit = async (event) => {
    event.preventDefault();
    const text = input.value;
    input.value = '';
    showError({ message: '' });
    try {
      await action(text);
    } catch (error) {
      input.value ||= text;
      showError(/** @type {Error} */ (error));
    }
  };
}

/** Calls the backend. Logs out if the session has ended or the user is banned. @param {string} path */
async function backend(path, session = '', body = '') {
  const response = await fetch(path, { method: 'POST', headers: { Session: session }, body });
  const result = await response.json();
  if (path === '/token' && [401, 403].includes(response.status)) logOut(result.error);
  if (!response.ok) throw new Error(result.error);
  return result;
}

/** Shows the messages of a subscription in a list. @param {Subscription} subscription @param {HTMLElement} list */
function showMessages(subscription, list) {
  const add = (/** @type {(string | Node)[]} */ ...parts) => {
    list.append(element('li', ...parts));
    if (list.children.length > MESSAGES_MAX) list.firstChild?.remove();
  };
  // wrs sets `user` from the sender's token. The backend's own messages have none.
  subscription.onmessage = ({ user, data, time }) => {
    const clock = new Date(time).toLocaleTimeString([], { timeStyle: 'short' });
    add(element('time', clock), ' ', element('span', user ? element('b', `${user}: `) : '', String(data)));
  };
  subscription.ongap = ({ lost }) => add(element('i', `${lost ?? 'Some'} messages are no longer available.`));
  subscription.onclose = ({ code, reason }) => code !== 1000 && add(element('i', reason));
}

/** Starts the chat for a user who has logged in. Returns the connection. @param {Account} account */
function startChat(account) {
  const relay = connect(account.relay, { token: async () => (await backend('/token', account.session)).token });
  /** @type {Map<string, Room>} */
  const rooms = new Map();
  /** @type {Room} */
  let current;

  function showUsers() {
    const users = [...current.subscription.users].sort(([a], [b]) => a.localeCompare(b));
    byId('online').replaceChildren(...users.map(([user, info]) => {
      const item = element('li', element('span', info?.moderator ? `${user} (moderator)` : user));
      if (account.moderator && !info?.moderator) {
        const button = item.appendChild(element('button', 'Ban'));
        button.ariaLabel = `Ban ${user}`;
        button.onclick = () => backend('/ban', account.session, user).catch(showError);
      }
      return item;
    }));
  }

  /** @param {string} name */
  function enter(name) {
    current = rooms.get(name) ?? join(name);
    for (const { button } of rooms.values()) button.ariaCurrent = String(button === current.button);
    current.button.classList.remove('unread');
    byId('title').textContent = `# ${name}`;
    byId('messages').replaceWith(current.messages);
    showUsers();
  }

  /** The first subscription creates the room's channel. @param {string} name */
  function join(name) {
    /** @type {Room} */
    const room = { subscription: relay.subscribe(`room:${name}`, { since: -50 }), button: element('button', `# ${name}`), messages: element('ol') };
    Object.assign(room.messages, { id: 'messages', ariaLive: 'polite' });
    showMessages(room.subscription, room.messages);
    room.subscription.addEventListener('message', () => room.button.classList.toggle('unread', room !== current));
    room.subscription.onpresence = () => room === current && showUsers();
    room.button.onclick = () => enter(name);
    byId('rooms').append(element('li', room.button));
    rooms.set(name, room);
    sessionStorage.setItem('account', JSON.stringify({ ...account, rooms: [...rooms.keys()] }));
    return room;
  }

  for (const id of ['rooms', 'feed']) byId(id).replaceChildren();
  account.rooms.forEach(join);
  enter(account.rooms[0]);
  showMessages(relay.subscribe(`user:${account.user}`, { since: 'all' }), byId('feed'));
  byId('status').textContent = 'Connecting…';
  relay.onopen = () => { byId('status').textContent = `Connected as ${account.user}`; };
  relay.onerror = () => { if (relay.readyState === 0) byId('status').textContent = 'Reconnecting…'; };
  relay.onclose = ({ code }) => code !== 1000 && logOut('You were disconnected.');

  onSubmit('join', enter);
  onSubmit('send', async (text) => {
    const [, recipient, message] = /^@([a-z0-9_-]+) (.+)/.exec(text) ?? [];
    if (!recipient) return current.subscription.publish(text);
    await relay.publish(`user:${recipient}`, message);
    return relay.publish(`user:${account.user}`, `to ${recipient}: ${message}`);
  });
  return relay;
}

/** @type {import('wrs-client').Connection | undefined} */
let connection;

/** @param {Account | null} account */
function show(account) {
  connection?.close();
  connection = account ? startChat(account) : undefined;
  byId('login').hidden = Boolean(account);
  byId('chat').hidden = !account;
}

function logOut(message = '') {
  sessionStorage.removeItem('account');
  show(null);
  showError({ message });
}

onSubmit('login', async (name) => show({ ...await backend('/login', '', name), rooms: ['general', 'random'] }));
byId('logout').onclick = () => logOut();
show(JSON.parse(sessionStorage.getItem('account') ?? 'null'));
