// The chat's page. One connection carries all rooms, their presence and the inbox.
import { connect } from 'wrs-client';

/** @typedef {{ session: string, user: string, moderator: boolean, relay: string }} Account */
/** @typedef {{ user: string, online: number | null, lastSeen: number | null }} Member */
/** @typedef {{ user?: string | null, data: unknown, time: number }} Message */
/** @typedef {import('wrs-client').Subscription<{ moderator: boolean }>} Subscription */
/** @typedef {{ name: string, members: Member[], subscription: Subscription, button: HTMLElement, messages: HTMLElement }} Room */

const MESSAGES_MAX = 200;
const LOBBY = 'general';

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const clock = (/** @type {number} */ time) => new Date(time).toLocaleTimeString([], { timeStyle: 'short' });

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

/** Calls the backend. Logs out if the session has ended or the user is banned. @param {string} path @param {string} session @param {string[]} names */
async function backend(path, session, ...names) {
  const response = await fetch(path, { method: 'POST', headers: { Session: session }, body: names.join('\n') });
  const result = await response.json();
  if (path === '/token' && [401, 403].includes(response.status)) logOut(result.error);
  if (!response.ok) throw new Error(result.error);
  return result;
}

/** Shows stored messages, and then those of a subscription. @param {Subscription} subscription @param {HTMLElement} list @param {Message[]} stored */
function showMessages(subscription, list, stored = []) {
  const add = (/** @type {(string | Node)[]} */ ...parts) => {
    list.append(element('li', ...parts));
    if (list.children.length > MESSAGES_MAX) list.firstChild?.remove();
  };
  // wrs sets `user` from the sender's token. The backend's own messages have none.
  const addMessage = (/** @type {Message} */ { user, data, time }) => (
    add(element('time', clock(time)), ' ', element('span', user ? element('b', `${user}: `) : '', String(data))));
  stored.forEach(addMessage);
  subscription.onmessage = addMessage;
  subscription.ongap = ({ lost }) => add(element('i', `${lost ?? 'Some'} messages are no longer available.`));
  subscription.onclose = ({ code, reason }) => code !== 1000 && add(element('i', reason));
}

/** Starts the chat for a user who has logged in. Returns the connection. @param {Account} account */
function startChat(account) {
  const relay = connect(account.relay, { token: async () => (await backend('/token', account.session)).token });
  /** @type {Map<string, Room>} */
  const rooms = new Map();
  let current = sessionStorage.getItem('room') ?? LOBBY;
  let loading = Promise.resolve();

  /** An entry in a list of users. @param {string} user @param {(string | Node)[]} label */
  function userItem(user, ...label) {
    const item = element('li', element('span', ...label));
    if (account.moderator && user !== account.user) {
      const [action, path, names] = current === LOBBY ? ['Ban', '/ban', [user]] : ['Remove', '/remove', [user, current]];
      const button = item.appendChild(element('button', action));
      button.ariaLabel = `${action} ${user}`;
      button.onclick = () => backend(path, account.session, ...names).catch(showError);
    }
    return item;
  }

  /** Presence says who is here. The database has the other members, and when they were last seen. */
  function showUsers() {
    const room = rooms.get(current);
    if (!room) return;
    const here = [...room.subscription.users].sort(([a], [b]) => a.localeCompare(b));
    byId('online').replaceChildren(...here.map(([user, info]) => userItem(user, info?.moderator ? `${user} (moderator)` : user)));
    byId('away').replaceChildren(...room.members.filter(({ user }) => !room.subscription.users.has(user)).map(({ user, online, lastSeen }) => {
      const earlier = lastSeen ? `last seen ${clock(lastSeen)}` : 'never seen';
      return userItem(user, `${user} `, element('small', online ? 'just now' : earlier));
    }));
  }

  /** @param {string} name */
  function enter(name) {
    const room = rooms.get(name) ?? rooms.get(LOBBY);
    if (!room) return;
    current = room.name;
    sessionStorage.setItem('room', current);
    for (const { button } of rooms.values()) button.ariaCurrent = String(button === room.button);
    room.button.classList.remove('unread');
    byId('title').textContent = `# ${current}`;
    if (!room.messages.isConnected) byId('messages').replaceWith(room.messages);
    showUsers();
  }

  /** Shows a room's stored messages, and subscribes after the last of them. @param {string} name */
  async function join(name) {
    const { messages } = await backend('/messages', account.session, name);
    /** @type {Subscription} */
    const subscription = relay.subscribe(`room:${name}`, { since: messages.at(-1)?.cursor ?? 'all' });
    /** @type {Room} */
    const room = { name, members: [], subscription, button: element('button', `# ${name}`), messages: element('ol') };
    Object.assign(room.messages, { id: 'messages', ariaLive: 'polite' });
    showMessages(subscription, room.messages, messages);
    subscription.addEventListener('message', () => room.button.classList.toggle('unread', name !== current));
    subscription.addEventListener('close', ({ code }) => code === 4403 && leave(room));
    subscription.onpresence = showUsers;
    room.button.onclick = () => enter(name);
    byId('rooms').append(element('li', room.button));
    rooms.set(name, room);
    return room;
  }

  /** wrs has ended the subscription, because the user was removed from the room. @param {Room} room */
  function leave(room) {
    rooms.delete(room.name);
    room.button.parentElement?.remove();
    enter(current);
  }

  /** Loads the user's rooms and their members, one request after another. */
  function loadRooms() {
    loading = loading.then(async () => {
      for (const { name, members } of (await backend('/rooms', account.session)).rooms) (rooms.get(name) ?? await join(name)).members = members;
      enter(current);
    }).catch((error) => { if (relay.readyState < 2) showError(error); });
    return loading;
  }

  for (const id of ['title', 'rooms', 'messages', 'online', 'away', 'inbox']) byId(id).replaceChildren();
  const changes = relay.subscribe('changes:members');
  changes.onopen = loadRooms;
  changes.onmessage = loadRooms;
  // This subscription also tells the backend that the user is online.
  showMessages(relay.subscribe(`user:${account.user}`, { since: 'all' }), byId('inbox'));
  byId('status').textContent = 'Connecting…';
  relay.onopen = () => { byId('status').textContent = `Connected as ${account.user}`; };
  relay.onerror = () => { if (relay.readyState === 0) byId('status').textContent = 'Reconnecting…'; };
  relay.onclose = ({ code }) => code !== 1000 && logOut('You were disconnected.');

  onSubmit('create', async (name) => {
    await backend('/create', account.session, name);
    await loadRooms();
    enter(name);
  });
  onSubmit('invite', (user) => backend('/invite', account.session, user, current));
  onSubmit('send', async (text) => {
    const [, recipient, message] = /^@([a-z0-9_-]+) (.+)/.exec(text) ?? [];
    if (!recipient) return relay.publish(`room:${current}`, text);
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
  sessionStorage.clear();
  show(null);
  showError({ message });
}

onSubmit('login', async (name) => {
  const account = await backend('/login', '', name);
  sessionStorage.setItem('account', JSON.stringify(account));
  show(account);
});
byId('logout').onclick = () => logOut();
show(JSON.parse(sessionStorage.getItem('account') ?? 'null'));
