// The page around the cards: which channel, which clients, how the work was spread.

const CLIENTS_MAX = 26;
const HUES = 8;
const ASK_MS = 2000;
// Where a client starts that joins a channel with a history: the last 20 messages.
const RECENT = '-20';
const place = (id) => document.getElementById(id);
const asOperator = () => ({ apiToken: session.apiToken() });
const credentialsOf = ({ token, usesApiToken }) => ({ token, ...usesApiToken && asOperator() });

let channel;
let asked = 0;
// Polling stops after a 4xx, because each repetition would appear among the refusals.
let isPolling = false;
const cards = [];
const stale = new Set();

// A notice stays on the screen until the next click, wherever the page is scrolled.
function say(words, bad = false) {
  place('notice').textContent = words;
  place('notice').className = bad ? 'pinned bad' : 'pinned';
}
addEventListener('click', () => place('notice').classList.remove('pinned'), { capture: true });

function report(error) {
  say(lacksApiToken(error) && session.isSignedOut() ? `${error.message} Sign in with the API token first.` : error.message, true);
}

// Cards that changed are drawn together in the next frame.
function draw(card) {
  if (!stale.size) requestAnimationFrame(drawStale);
  stale.add(card);
}

function drawStale() {
  for (const card of stale) card.draw();
  stale.clear();
  drawSpread();
}

function drawSpread() {
  const most = Math.max(1, ...cards.map((card) => card.counted));
  for (const card of cards) {
    card.share.querySelector('.count').textContent = card.counted;
    card.share.querySelector('.fill').style.width = `${card.counted / most * 100}%`;
  }
}

function share(card, hue) {
  const row = document.createElement('li');
  row.className = `hue-${hue}`;
  for (const name of ['who', 'track', 'count']) {
    const part = document.createElement('span');
    part.className = name;
    row.append(part);
  }
  const fill = document.createElement('span');
  fill.className = 'fill';
  row.children[1].append(fill);
  row.children[0].textContent = `Client ${card.letter}`;
  return row;
}

function addCard(options) {
  if (cards.length >= CLIENTS_MAX) return say(`This page supports at most ${CLIENTS_MAX} clients.`, true);
  const taken = new Set(cards.map((card) => card.letter));
  const number = Array.from({ length: CLIENTS_MAX }, (_, n) => n).find((n) => !taken.has(String.fromCharCode(65 + n)));
  const hue = number % HUES;
  const credentials = () => credentialsOf(channel);
  const connected = () => cards.filter(({ line }) => line).length;
  const silent = () => cards.filter((other) => other !== card && other.line && !other.part('auto').checked).length;
  const card = new Card(channel, String.fromCharCode(65 + number), hue, { credentials, connected, silent, draw, changed: askSoon, remove: removeCard, hasRoom });
  card.share = share(card, hue);
  card.part('pull').checked = options.pull;
  card.part('auto').checked = options.auto;
  card.part('by').value = options.way ?? 'socket';
  card.chooseWay();
  if (channel.history && !channel.isOwn) card.cursor = RECENT;
  cards.push(card);
  place('cards').append(card.element);
  place('spread').append(card.share);
  card.connect();
  return card;
}

// Whether one more client can be connected by plain requests.
function hasRoom() {
  return cards.filter((card) => card.line && card.holdsConnection).length < REQUEST_WAYS_MAX;
}

// Those connections are shared by all tabs. One that nobody sees leaves them to the others; the history keeps what comes meanwhile.
document.addEventListener('visibilitychange', () => {
  for (const card of cards.filter(({ way }) => way !== 'socket' && channel.history)) {
    if (document.hidden && card.line) {
      card.disconnect('paused while this tab is hidden');
      card.rests = true;
    } else if (!document.hidden && card.rests) {
      card.connect();
    }
  }
});

function removeCard(card) {
  card.disconnect();
  const at = cards.indexOf(card);
  cards.splice(at, 1);
  card.element.remove();
  card.share.remove();
  (cards[Math.min(at, cards.length - 1)]?.part('toggle') ?? place('add')).focus();
  drawSpread();
}

function showCredential({ token, isUnverified }) {
  const kind = isJwt(token) ? 'User' : token ? 'Token' : 'Joined';
  const texts = { User: subjectOf(token) ?? 'unknown', Token: isUnverified ? '…' : token, Joined: session.apiToken() ? 'with the API token' : 'anonymously' };
  place('channel-credential').textContent = kind;
  place('channel-token').textContent = texts[kind];
  place('copy-token').hidden = !token;
}

// Offers only what the channel's token, or the operator who has signed in, may do.
function showPermissions() {
  const { may } = channel;
  place('channel-may').textContent = may.join(', ') || 'nothing';
  place('stage').classList.toggle('cannot-send', !may.includes('send'));
  place('stage').classList.toggle('cannot-receive', !may.includes('receive'));
  place('copy-listener').hidden = !may.includes('manage') && !session.apiToken();
  // Where the server has an API token, it is that token which deletes channels.
  place('delete').hidden = !session.apiToken() && (!may.includes('manage') || (session.isSignedOut() && !channel.isOwn));
}

// The options of a further client. On a channel that this page has not created, it must not take work from the real workers unasked.
function workerOptions() {
  const { envelope, tasks } = PATTERNS[channel.pattern] ?? {};
  return { pull: channel.isOwn, auto: tasks ? channel.isOwn : Boolean(envelope) && channel.may.includes('send') };
}

// The first client is the sender. Where each request goes to one worker, a worker that does not reply makes it time out.
function senderOptions() {
  const { envelope, to } = PATTERNS[channel.pattern] ?? {};
  return { pull: false, auto: Boolean(envelope) && to === 'next' };
}

// Explains why a client that has joined receives nothing yet.
function workHint({ pattern, may }) {
  const { to, envelope, tasks } = PATTERNS[pattern] ?? {};
  if (to !== 'next' || !may.includes('receive')) return '';
  if (envelope && !may.includes('send')) return ' This token cannot reply, so it takes no requests away from the workers.';
  return ` Select “Accept work” to ${tasks ? 'lease its tasks' : `take a share of its ${envelope ? 'requests' : 'jobs'}`}.`;
}

// Shows a channel, and as many clients as make its pattern visible.
function open(next, crew) {
  for (const card of [...cards]) { card.disconnect(); card.element.remove(); card.share.remove(); }
  cards.length = 0;
  channel = next;
  const kind = PATTERNS[channel.pattern];
  place('channel').hidden = place('stage').hidden = false;
  place('channel-id').textContent = channel.id;
  place('channel-pattern').textContent = channel.pattern;
  place('channel-says').textContent = kind?.says ?? '';
  showCredential(channel);
  place('spread-title').textContent = kind?.counted ?? 'Messages received';
  showState(channel);
  showPresence(undefined);
  for (let n = 0; n < crew; n += 1) {
    const way = channel.history ? SHOWN_WAYS[n] : 'socket';
    addCard({ way, ...n > 0 ? workerOptions() : senderOptions() });
  }
  if (channel.token && !isJwt(channel.token) && !channel.isUnverified) keepChannel(channel);
  place('stage').scrollIntoView({ block: 'start', behavior: 'smooth' });
  // The next thing to type is a message. Where that would bring up a keyboard on the screen, it waits for a tap.
  const first = cards[0]?.part('body');
  if (first && matchMedia('(pointer: fine)').matches) {
    first.focus({ preventScroll: true });
    first.select();
  }
}

function showStale(words) {
  place('channel').classList.toggle('stale', Boolean(words));
  place('channel-stale').hidden = !words;
  place('channel-stale').lastElementChild.textContent = words;
}

let seen = '';
function showState(state) {
  seen = new Date().toLocaleTimeString();
  showStale('');
  isPolling = true;
  channel.may = state.may;
  showPermissions();
  place('channel').classList.remove('gone');
  place('delete').disabled = false;
  place('channel-tasks').hidden = !state.queue;
  place('channel-tasks').lastElementChild.textContent = ['ready', 'delayed', 'leased', 'dead'].map((name) => `${state[name] ?? '–'} ${name}`).join(', ');
  const limit = state.clientLimit >= 0 ? ` of ${state.clientLimit}` : '';
  place('channel-clients').textContent = `${state.clients}${limit}`;
  showExpiry(state.countdown < 0 ? 'Expires' : 'Expires in', span(state.countdown));
}

/**
 * @param {string} label
 * @param {string} value
 */
function showExpiry(label, value) {
  place('channel-countdown').previousElementSibling.textContent = label;
  place('channel-countdown').textContent = value;
}

function showGone() {
  showStale('');
  isPolling = false;
  forgetChannel(channel.id);
  // The server closes the clients that listen.
  for (const card of cards.filter(({ way, listens }) => way !== 'socket' && !listens)) card.disconnect('the channel no longer exists');
  showPresence(undefined);
  place('channel').classList.add('gone');
  place('delete').disabled = true;
  place('channel-clients').textContent = '0';
  showExpiry('Status', 'no longer exists');
}

async function ask() {
  // A deleted channel can come back only under a name.
  if (!channel || (place('channel').classList.contains('gone') && !isName(channel.id))) return;
  asked = performance.now();
  const of = channel;
  try {
    const state = await readChannel(of.id, credentialsOf(of));
    if (of !== channel) return;
    showState(state);
    const hasPresence = state.presence && state.may.includes('receive');
    const present = hasPresence ? await call('GET', `${pathOf(of.id)}/presence?limit=${PRESENT_MAX}`, credentialsOf(of)) : undefined;
    if (of === channel) showPresence(present);
  } catch (error) {
    if (of !== channel) return;
    showPresence(undefined);
    isPolling = ![401, 403].includes(error.status);
    if (error.status === 404) showGone();
    else showStale(seen);
  }
}

function askSoon() {
  setTimeout(ask, 100);
}

setInterval(() => { if (isPolling && !document.hidden && performance.now() - asked >= ASK_MS - 100) ask(); }, ASK_MS);

// Numbers go as numbers; what is none goes as it is, so that the node says what is wrong with it.
function wanted(id) {
  const text = place(id).value.trim();
  if (text === '') return undefined;
  return /^-?\d+$/.test(text) ? Number(text) : text;
}

// A double click is one request, whether its second click comes before the response or after it.
let isCreating = false;
place('create').querySelector('.primary').onclick = (event) => { if (event.detail > 1) event.preventDefault(); };
place('create').onsubmit = async (event) => {
  event.preventDefault();
  if (isCreating) return;
  // The API takes a number as milliseconds, so the channel would expire at once.
  if (/^[\d.]+$/.test(place('timeout').value.trim())) return say('The timeout needs a unit, such as 30s, 10m or 2h.', true);
  isCreating = true;
  const body = { pattern: place('pattern').value, clientLimit: wanted('client-limit'), timeout: wanted('timeout') };
  if (PATTERNS[body.pattern].history && place('history').checked) body.history = true;
  try {
    const name = place('name').value.trim();
    const { data, token } = await call(...name ? ['PUT', pathOf(name)] : ['POST', 'channels'], asOperator(), body);
    if (!token) throw new Error(`${name} exists already. Join it, or choose another name.`);
    const id = data.name ?? data.id;
    forgetChannel(id);
    say(`Created ${id}. Its token is saved in this browser.`);
    const room = data.clientLimit >= 0 ? data.clientLimit : Infinity;
    open({ ...data, id, token, may: ['receive', 'send', 'manage'], usesApiToken: true, isOwn: true }, Math.min(PATTERNS[data.pattern]?.crew ?? 1, room));
  } catch (error) {
    report(error);
  }
  isCreating = false;
};

// The API token has every right on a named channel, and would hide what a user's token may do there. It is therefore added to
// such a token only if an access rule asks for it.
async function lookUp(id, token, usesApiToken = !isName(id) || !token) {
  try {
    const data = await findChannel(id, credentialsOf({ token, usesApiToken }));
    return data.name && data.name !== id ? lookUp(data.name, token) : { ...data, id: data.name ?? data.id, token, usesApiToken, isOwn: false };
  } catch (error) {
    if (usesApiToken || !lacksApiToken(error) || !session.apiToken()) throw error;
    return lookUp(id, token, true);
  }
}

// The API token passes for a named channel's own token in requests, but not in a handshake. It must be neither shown nor saved.
async function refuseApiToken(token) {
  // This route needs the API token whatever the access rules say. A proxy may hide it, so the token stays unverified until a handshake.
  const error = await call('GET', 'log-level', { token }).then(() => null, (error) => error);
  if ([401, 403, 404].includes(error?.status)) return;
  if (error) throw error;
  forgetToken(token);
  place('join-token').value = '';
  throw new Error('This is the API token. Sign in with it, and then join without a token or with the channel\'s.');
}

async function joinChannel(id, token) {
  try {
    const found = await lookUp(id, token);
    if (!token && !found.name) throw new Error('A channel without a name needs its token.');
    const { may } = await readChannel(found.id, credentialsOf(found));
    const isUnverified = Boolean(token && found.name && place('sign-in')) && may.includes('manage');
    if (isUnverified) await refuseApiToken(token);
    say(`Joining ${found.id}…`);
    open({ ...found, may, isUnverified }, 1);
    const [card] = cards;
    card.onFirstOutcome = (refused) => {
      card.onFirstOutcome = undefined;
      if (refused) return say(`Could not join ${found.id}: ${refused}`, true);
      channel.isUnverified = false;
      showCredential(channel);
      if (isUnverified && !isJwt(token)) keepChannel(channel);
      say(`Joined ${found.id}.${workHint(channel)}`);
    };
  } catch (error) {
    if (error.status === 404) forgetChannel(id);
    report(error);
  }
}

place('join').onsubmit = (event) => {
  event.preventDefault();
  const id = place('join-id').value.trim();
  joinChannel(isName(id) ? id : id.toUpperCase(), place('join-token').value.trim());
};

// A link carries id and token behind the #, which no browser sends to a server; it is taken out of the address bar at once.
function fromLink() {
  const given = new URLSearchParams(location.hash.slice(1));
  const [id, token] = [given.get('id'), given.get('token') ?? ''];
  if (!id) return;
  history.replaceState(null, '', location.pathname + location.search);
  place('join-id').value = id;
  place('join-token').value = token;
  // A link without a token only fills in the form, so that it cannot use the reader's API token.
  if (token) joinChannel(id, token);
  else place('join-token').focus();
}

place('copy-token').onclick = (event) => copyText(channel.token, event.currentTarget);
place('copy-link').onclick = (event) => {
  const fragment = new URLSearchParams({ id: channel.id, ...channel.token && { token: channel.token } });
  copyText(`${service.http}/client#${fragment}`, event.currentTarget);
};
place('copy-listener').onclick = async ({ currentTarget }) => {
  try {
    const { token } = await call('POST', `${pathOf(channel.id)}/tokens`, { token: channel.token, ...asOperator() }, { may: ['receive'] });
    copyText(`${service.http}/client#${new URLSearchParams({ id: channel.id, token })}`, currentTarget);
  } catch (error) {
    report(error);
  }
};
place('delete').onclick = () => { place('sure').returnValue = ''; place('sure').showModal(); };
place('sure').onclose = async () => {
  if (place('sure').returnValue !== 'yes') return;
  try {
    await call('DELETE', pathOf(channel.id), asOperator());
    say(`Deleted ${channel.id}.`);
    showGone();
  } catch (error) {
    report(error);
    if (error.status === 404) showGone();
  }
};
place('add').onclick = () => addCard(workerOptions());
place('connect-all').onclick = () => cards.forEach((card) => card.connect());
place('disconnect-all').onclick = () => cards.forEach((card) => card.disconnect());
place('clear').onclick = () => cards.forEach((card) => card.reset());

function describe() {
  const kind = PATTERNS[place('pattern').value];
  place('pattern-help').textContent = kind.says;
  place('history-field').hidden = !kind.history;
  place('timeout').placeholder = kind.tasks ? 'never' : '1d';
}
place('pattern').onchange = describe;
describe();

// The access rules may let anybody create channels, which this page cannot know. So the form can be unlocked.
function lockCreation(isLocked) {
  place('create').classList.toggle('locked', isLocked);
  place('create-locked').hidden = !isLocked;
}
place('unlock').onclick = () => { lockCreation(false); place('name').focus(); };
lockCreation(session.isSignedOut());
// Only a server with an API token can have namespaces. There, users join channels by name and need not create them.
if (place('sign-in')) {
  place('join').parentElement.prepend(place('join'));
  place('join').querySelector(':scope > button').classList.add('primary');
}
session.onSessionChange(() => {
  if (session.apiToken()) forgetToken(session.apiToken());
  lockCreation(session.isSignedOut());
  if (!channel) return;
  // Without a token of their own, the clients have the rights of the previous session.
  if (!channel.token) for (const card of cards) card.disconnect(session.apiToken() ? 'signed in' : 'signed out');
  showCredential(channel);
  showPermissions();
  askSoon();
});
// The landing page leads here to show all ways side by side.
if (location.hash === '#ways') place('history').checked = true;
// A channel that 0.10 has saved can have the API token as its token.
if (session.apiToken()) forgetToken(session.apiToken());
showKept();
place('forget-all').onclick = () => { keep([]); place('join-id').focus(); };
// Another tab has opened a channel.
addEventListener('storage', showKept);
addEventListener('hashchange', fromLink);
fromLink();
