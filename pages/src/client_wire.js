// What the relay's answers mean. No page element is touched here.

// The relay puts a table in front of this script: PATTERNS, by name. How many clients show what a pattern does, and what is counted:
for (const kind of Object.values(PATTERNS)) {
  kind.crew = kind.to === 'sender' ? 1 : 3;
  kind.counted = `${kind.tasks ? 'Tasks' : kind.envelope ? 'Requests' : kind.to === 'next' ? 'Work' : 'Messages'} received`;
}

const CLOSE_CODES = {
  1000: 'closed normally', 1001: 'the node is shutting down', 1002: 'protocol error', 1005: 'closed without a code',
  1006: 'connection lost', 1007: 'invalid UTF-8', 1008: 'ping timeout',
  1009: 'message too big', 1011: 'internal server error', 1012: 'service restart, reconnect',
  1013: 'client too slow', 4401: 'token revoked or expired', 4403: 'access withdrawn', 4404: 'channel deleted',
  4408: 'channel timed out', 4410: 'stream closed',
};

const bytesOf = (text) => new TextEncoder().encode(text);

function parseHex(text) {
  const digits = text.replace(/0x|[\s,:]/gi, '');
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error('Enter pairs of hex digits, such as 00 ff 7e.');
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

const HEX_SHOWN = 64;
function showHex(bytes) {
  const shown = Array.from(bytes.subarray(0, HEX_SHOWN), (byte) => byte.toString(16).padStart(2, '0')).join(' ');
  return bytes.length > HEX_SHOWN ? `${shown} …` : shown;
}

const TEXT_SHOWN = 2000;
const shorten = (text) => text.length > TEXT_SHOWN ? `${text.slice(0, TEXT_SHOWN)} …` : text;

function size(bytes) {
  if (bytes < 1024) return `${bytes} B`;
  if (bytes < 1024 * 1024) return `${(bytes / 1024).toFixed(1)} KiB`;
  return `${(bytes / 1024 / 1024).toFixed(1)} MiB`;
}

function span(ms) {
  if (ms < 0) return 'never';
  const seconds = Math.ceil(ms / 1000);
  const parts = [Math.floor(seconds / 3600), Math.floor(seconds / 60) % 60, seconds % 60];
  return parts.map((part) => String(part).padStart(2, '0')).join(':');
}

const millis = (ms) => ms < 10 ? `${ms.toFixed(2)} ms` : `${ms.toFixed(0)} ms`;

// The JSON object of a request or a reply, or nothing.
function envelope(text) {
  if (text[0] !== '{' && !/^\s*\{/.test(text)) return undefined;
  try {
    const value = JSON.parse(text);
    return typeof value.type === 'string' ? value : undefined;
  } catch {
    return undefined;
  }
}

const isName = (id) => id.includes(':');

// Channel tokens are hexadecimal, and a JWT always contains dots.
const isJwt = (token) => token.includes('.');

// The `sub` claim of a JWT, for display only.
function subjectOf(jwt) {
  try {
    const claims = atob(jwt.split('.')[1].replaceAll('-', '+').replaceAll('_', '/'));
    return JSON.parse(new TextDecoder().decode(Uint8Array.from(claims, (letter) => letter.charCodeAt(0)))).sub;
  } catch {
    return undefined;
  }
}

// A link to this page can name any channel. The browser resolves dots, and some proxies decode slashes.
function pathOf(id) {
  if (/^\.{0,2}$|[/\\%?#;]/.test(id)) throw new Error('A name or id must be one path segment, without any of / \\ % ? # ;');
  return `channels/${encodeURIComponent(id)}`;
}

// Credentials are a JWT or channel `token` and an `apiToken`. Either may be empty.
function headersOf({ token, apiToken }) {
  const [first, second] = [token, apiToken].filter(Boolean).map((secret) => `Bearer ${secret}`);
  return { ...first && { Authorization: first }, ...second && { Authentification: second } };
}

function protocolsOf({ token, apiToken }) {
  // The server repeats the first subprotocol that is not a token. A large token would not fit into a proxy's buffer.
  return ['wrs', token && `wrs.token.${token}`, apiToken && `wrs.auth.${apiToken}`].filter(Boolean);
}

const CALL_MS_MAX = 15000;

// One REST call. Throws what the node says is wrong.
async function call(method, path, credentials, body) {
  const headers = headersOf(credentials);
  if (Object.values(headers).some((value) => /[^ -~]/.test(value))) throw new Error('The token contains characters that no token has. Copy it again.');
  if (body) headers['Content-Type'] = 'application/json';
  let response;
  try {
    response = await fetch(path, { method, headers, body: body && JSON.stringify(body), cache: 'no-store', signal: AbortSignal.timeout(CALL_MS_MAX) });
  } catch {
    throw Object.assign(new Error('The node is not responding.'), { status: 0 });
  }
  const answer = await response.json().catch(() => ({}));
  if (response.ok) return answer;
  const why = answer.detail ?? answer.message ?? answer.title ?? response.statusText;
  throw Object.assign(new Error(`${response.status}: ${why}`), { status: response.status, code: answer.code });
}

// Whether an access rule has refused a request. Refusals of a JWT or channel token have a code.
const lacksApiToken = (error) => error.status === 401 && !error.code;

// A handshake without an upgrade. It returns an error with status 426 if the credentials may connect.
const probe = (id, credentials, query = '') => call('GET', `${pathOf(id)}/connect?${query}`, credentials).catch((error) => error);

// Returns a channel's state, and in `may` what the credentials may do there. Nobody publishes to a feed or a closed stream.
async function readChannel(id, credentials) {
  const { data, may } = await call('GET', `${pathOf(id)}?may=true`, credentials);
  return { ...data, may: may.filter((right) => right !== 'send' || !(data.feed || data.closed)) };
}

// Returns a channel's state. If a namespace would create the channel on first use, a short connection does so.
async function findChannel(id, credentials) {
  const read = async () => (await call('GET', pathOf(id), credentials)).data;
  try {
    return await read();
  } catch (error) {
    if (error.status !== 404 || !isName(id)) throw error;
  }
  const refusal = await probe(id, credentials);
  if (refusal.status === 404) refusal.message = `404: ${id} does not exist, and its namespace does not create it on first use.`;
  if (refusal.status !== 426) throw refusal;
  const socket = new WebSocket(`${service.ws}/${pathOf(id)}/connect`, protocolsOf(credentials));
  const { type } = await new Promise((done) => { socket.onopen = socket.onclose = done; });
  socket.close(1000);
  if (type === 'close') throw new Error(`The node refused to create ${id}. The console lists the reason under Refusals.`);
  return read();
}

// A browser is not told why a handshake was refused, so this asks the node in ways that a page can read.
async function whyRefused(id, credentials, query) {
  let state;
  try {
    state = (await call('GET', pathOf(id), credentials)).data;
  } catch (error) {
    return error.status === 404 ? 'channel not found' : error.message;
  }
  const refusal = await probe(id, credentials, query);
  if (refusal.status === 401) return 'invalid token';
  if (refusal.status !== 426) return refusal.message;
  if (state.clientLimit >= 0 && state.clients >= state.clientLimit) return `the channel is full (${state.clientLimit})`;
  return 'the node has reached its client limit, or this page\'s origin is not allowed';
}

