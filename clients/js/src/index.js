// The wrs JavaScript client. It falls back to HTTP, and reconnects and resumes automatically.
//
// `join` returns a `Channel`: one channel with a WebSocket-like API, over WebSocket, Server-Sent Events or long polling. `connect`
// returns a `Connection`: many subscriptions over one WebSocket or event stream. Each transport is a function (`Way`) that reports the
// server's events (`open`, `message`, `gap`, `beat`, `close`) and returns a handle that stops it. `Link` picks the active transport.
// Invariant: on a channel with a history, every message is delivered once and in order, and every published message is stored once
// and in order, across any connection failures.
//
// Servers embed `wrs.min.js`. After editing this file, run `npm run build` in `clients/js` to update it.

/** @typedef {import('../wrs.d.ts').Options} Options */
/** @typedef {{ url: URL, token: string | null, since: string }} Place The endpoint on one node. */
/** @typedef {Record<string, any>} Note The payload of a server event. */
/** @typedef {(name: string, note?: Note) => void} Tell */
/** @typedef {{ stop: () => void, send?: (data: string | Blob) => void, unsent?: () => number }} Line A running transport. */
/** @template [T=() => string | null] @typedef {(place: Place, context: T, tell: Tell) => Line} Way */
/** @typedef {Partial<Line> & { way: number, place: number, opened: number, beat: number, period: number }} Attempt */
/** @typedef {{ count: number, body: string | Blob, size: number, type: string, key: string, until: number }} Batch `until`: retry deadline. */
/** @typedef {{ event: Event, before: string | null, cursor?: string, batch?: Batch | null }} Pending An event that awaits delivery. */
/** @typedef {Error & { status?: number, code?: string, isFinal?: boolean }} Failure */

// If a transport has not opened after this time, the next one is started in parallel.
const NEXT_WAY_MS = 2_500;
// If no transport has opened this long after the last one was started, back off and start over.
const GIVE_UP_MS = 10_000;
// Reconnect backoff: the maximum delay starts at WAIT_MS and doubles with each attempt, up to WAIT_MS_MAX.
const WAIT_MS = 500;
const WAIT_MS_MAX = 20_000;
// A connection that lasts this long resets the backoff.
const STEADY_MS = 5_000;
// How long the last working transport is preferred, and how often a WebSocket is retried while on a fallback.
const REMEMBER_MS = 30 * 60_000;
const SOCKET_AGAIN_MS = 5 * 60_000;
// How long a poll waits for a message.
const POLL_MS = 25_000;
// The server sends a heartbeat every 30 s. Reconnect after this much silence when the page wakes up, and after twice as much otherwise.
const SILENCE_MS = 40_000;
// Send queue limit, in characters or bytes. `send` throws when it is exceeded.
const UNSENT_MAX = 16 << 20;
// Limits per publish request: number of messages, and total characters.
const BATCH_MAX = 1_000;
const BATCH_SIZE_MAX = 60_000;
// The server deduplicates retries for five minutes. After this time, an unconfirmed request is reported as an error instead of retried.
const REPEAT_MS_MAX = 4 * 60_000;
// Publish timeout: a fixed time, plus the upload time at the speed of a slow network.
const RECEIPT_MS = 30_000;
const SLOW_BYTES_PER_MS = 4;
// Small requests use `keepalive`, so that the browser completes them after the page unloads. It rejects such requests once those in
// flight exceed 64 KiB in total. This is the share of all channels, in characters of up to three bytes.
const KEEPALIVE_MAX = 15_000;
// With `echo=false`, at most this many events wait for a receipt, or own messages are remembered. Beyond that, own messages are delivered.
const PENDING_MAX = 10_000;
// At most this many messages of one channel of a connection await their receipts. Together they have at most BATCH_SIZE_MAX characters.
const IN_FLIGHT_MAX = 64;
// The status of a message that the server has skipped, because an earlier one of its pipeline has failed.
const SKIPPED = 424;
// The server accepts this many channels on one event stream.
const STREAM_CHANNELS_MAX = 32;
// The server's limit for a presence state, in bytes of JSON.
const STATE_SIZE_MAX = 1024;
// Statuses that a retry cannot fix. Others may be temporary or come from a proxy.
const FINAL = [400, 401, 403, 404, 410];
// The close code after the last message of a closed stream.
const STREAM_CLOSED = 4410;
// Error codes that concern the user's token, and not one channel.
const TOKEN_ERRORS = ['token-invalid', 'token-expired', 'token-revoked'];
const LOST = 'The connection was lost.';
const CLOSED = 'The connection is closed.';
const NO_RECEIPT = 'Timed out waiting for a publish receipt.';

/** Builds the URL of an endpoint. @param {Place} place @param {string} path @param {Record<string, string>} [query] */
function address({ url }, path, query = {}) {
  const part = new URL(url);
  part.pathname = `${url.pathname.replace(/\/$/, '')}/${path}`;
  for (const name in query) part.searchParams.set(name, query[name]);
  return part;
}

/** @param {string} message @param {Note} [members] @returns {Failure} */
const failure = (message, members) => Object.assign(new Error(message), members);

/**
 * Sends an HTTP request. Throws with the server's reason if it fails.
 * @param {{ token?: string | null }} credentials @param {URL} url @param {RequestInit} options
 */
async function ask({ token }, url, options) {
  const headers = new Headers(options.headers);
  if (token) headers.set('Authorization', `Bearer ${token}`);
  const answer = await fetch(url, { cache: 'no-store', ...options, headers });
  if (answer.ok) return answer;
  const { detail, status, code } = await answer.json().catch(() => ({}));
  throw failure(detail ?? `HTTP status ${answer.status}`, { status: answer.status, code, isFinal: FINAL.includes(status) });
}

/**
 * Removes the line breaks and quotes that a token gets from a file or a response. No token contains whitespace.
 * @param {string | null | undefined} token
 */
const cleanToken = (token) => (token ? String(token).replace(/\s/g, '').replace(/^(["'])(.*)\1$/, '$2') : null);

/** @param {URL} url @param {string | null | undefined} token @param {Tell} tell @param {string[]} protocols */
function openSocket(url, token, tell, ...protocols) {
  // The constructor throws for such a subprotocol, and the next transport starts.
  if (/[^\w!#$%&'*+.^`|~-]/.test(token ?? '')) tell('warning', { message: 'The token has a character that a WebSocket cannot send.', code: 0 });
  url.protocol = url.protocol.replace('http', 'ws');
  return new WebSocket(url, token ? [...protocols, `wrs.token.${token}`] : protocols);
}

/** @type {Way} */
function socket(place, cursor, tell) {
  const ws = openSocket(address(place, 'connect', { since: cursor() ?? place.since }), place.token, tell, 'wrs.cursor');
  ws.binaryType = 'arraybuffer';
  ws.onmessage = ({ data }) => {
    if (typeof data !== 'string') {
      const end = new Uint8Array(data).indexOf(10);
      tell('message', { cursor: new TextDecoder().decode(data.slice(0, end)), data: data.slice(end + 1) });
    } else if (data[0] === '!') {
      const end = data.indexOf(' ');
      tell(data.slice(1, end), JSON.parse(data.slice(end)));
    } else {
      const end = data.indexOf('\n');
      tell('message', { cursor: data.slice(0, end), data: data.slice(end + 1) });
    }
  };
  ws.onclose = ({ code, reason }) => tell('close', { code, reason });
  return { stop: () => ws.close(), send: (data) => ws.send(data), unsent: () => ws.bufferedAmount };
}

/** Decodes a message from the server's JSON format. @param {Note} message */
function plain({ cursor, type, data }) {
  return { cursor, data: type === 'binary' ? Uint8Array.from(atob(data), (char) => char.charCodeAt(0)).buffer : data };
}

/** @typedef {(path: string, query: Record<string, string>) => Promise<Response>} Get */
/** Builds an HTTP transport that runs until it ends or is stopped. @param {(get: Get, tell: Tell) => Promise<void>} run @returns {Way} */
const byHttp = (run) => (place, cursor, tell) => {
  const stop = new AbortController();
  /** @type {Get} */
  const get = (path, query) => {
    const headers = new Headers();
    // Passing the cursor in a header keeps the URL constant, so the browser needs only one CORS preflight.
    if (cursor()) headers.set('Last-Event-ID', String(cursor()));
    return ask(place, address(place, path, { since: place.since, ...query }), { headers, signal: stop.signal });
  };
  run(get, tell).then(
    () => tell('close'),
    // A send-only token cannot subscribe, but it can publish over HTTP, so the channel counts as open.
    ({ message, status, code, isFinal }) => code === 'may-not-receive'
      ? tell('open', { cursor: cursor() })
      : tell('close', { code: isFinal ? 4000 + status : 1006, reason: message }),
  );
  return { stop: () => stop.abort() };
};

/**
 * Reads an event stream to its end. Each event's data must be one line of JSON, after its name and id.
 * @param {Response} response @param {(name: string, note: Note, id: string) => void} onEvent Gets the name without `wrs.`.
 */
async function readEvents({ body, status }, onEvent) {
  if (status === 204) return onEvent('close', { code: STREAM_CLOSED }, '');
  const reader = /** @type {ReadableStream} */ (body).pipeThrough(new TextDecoderStream()).getReader();
  let [text, name, id] = ['', '', ''];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    if (!value.includes('\n')) continue;
    const lines = text.split('\n');
    text = lines.pop() ?? '';
    for (const line of lines) {
      const data = line.slice(line.indexOf(' ') + 1);
      if (!line) name = id = '';
      else if (line.startsWith('event:')) name = data.slice(4);
      else if (line.startsWith('id:')) id = data;
      else if (line.startsWith('data:')) onEvent(name, JSON.parse(data), id);
    }
  }
}

const events = byHttp(async (get, tell) => readEvents(await get('events', { format: 'json', beat: 'true' }), (name, note, id) => {
  if (name === 'json') tell('message', plain(note));
  else tell(name, { cursor: id || null, ...note });
}));

const polls = byHttp(async (get, tell) => {
  // The first poll returns immediately and confirms that this transport works.
  for (let wait = 1; ; wait = POLL_MS) {
    const { data, cursor, resume, lost, evicted, closed } = await (await get('messages', { limit: '1000', wait: String(wait) })).json();
    const [epoch, first] = split(data[0]?.cursor);
    tell('open', { cursor: epoch ? `${epoch}-${first - 1}` : cursor, resume, lost, evicted });
    for (const message of data) tell('message', plain(message));
    if (closed) return tell('close', { code: STREAM_CLOSED });
    tell('beat');
  }
});

const WAYS = [socket, events, polls];

/** Splits a cursor into its epoch and sequence number. @param {string | null} [cursor] @returns {[string, number]} */
function split(cursor) {
  const [epoch, number] = (cursor ?? '').split('-');
  return [epoch, Number(number)];
}

/**
 * Whether a message was delivered already. A new transport starts at a cursor that the previous one may have since passed.
 * @param {string | null} cursor @param {string | null} lastCursor
 */
function isDuplicate(cursor, lastCursor) {
  const [[epoch, number], [here, last]] = [split(cursor), split(lastCursor)];
  return epoch && epoch === here && number <= last;
}

/**
 * Applies an `open` event to the last cursor. Returns the new cursor and the number of missed messages, `null` if it is unknown.
 * @param {string | null} before @param {Note} open @returns {[string | null, number | null]}
 */
function resumed(before, { cursor, resume, lost }) {
  const missing = resume === 'gap' ? (lost === null ? null : Math.max(0, split(cursor)[1] - split(before)[1] || 0)) : 0;
  return [missing !== 0 || !cursor || !before ? cursor : before, missing];
}

/** The last transport that worked, and when. This copy is used where `localStorage` is missing, blocked or full. */
let lastWay = '';

/** Records the transport that works, across reloads if possible. @param {number} way */
function remember(way) {
  lastWay = `${way} ${Date.now()}`;
  try {
    if (globalThis.document) localStorage.setItem('wrs.way', lastWay);
  } catch {
    // The next page starts with a WebSocket again.
  }
}

/** Returns the index of the last transport that worked. */
function remembered() {
  try {
    if (globalThis.document) lastWay ||= localStorage.getItem('wrs.way') ?? '';
  } catch {
    // Nothing is known about earlier pages.
  }
  const [way, time] = lastWay.split(' ').map(Number);
  return WAYS[way] && Date.now() - time < REMEMBER_MS ? way : 0;
}

/** The total size of the `keepalive` requests in flight, on all channels. */
let keepaliveSize = 0;

/** Whether a message can be one line of a batched request, where the server strips a byte-order mark. @param {unknown} message */
const isLine = (message) => typeof message === 'string' && !/^$|^\ufeff|\n|\r$/.test(message);

/** The size of a string, a `Blob` or an `ArrayBuffer`. @param {any} message @returns {number} */
const sizeOf = (message) => message.length ?? message.size ?? message.byteLength;

/** Binary data as a `Blob`, otherwise `null`. A `Blob` copies the data, so the caller can reuse its buffer. @param {any} data */
const blobOf = (data) => (data instanceof Blob || data instanceof ArrayBuffer || ArrayBuffer.isView(data)
  ? new Blob([/** @type {BlobPart} */ (data)])
  : null);

/** Whether repeating a request would get the same status. @param {number} status */
const isRefusal = (status) => status >= 400 && status < 500 && status !== 408 && status !== 429;

/**
 * 429 and 503 mean not published. After any other failure the outcome is unknown, and only a history deduplicates retries.
 * @param {number} status
 */
const isRetryLater = (status) => status === 429 || status === 503;

/** @param {number} size The size of the request. */
const receiptTimeout = (size) => AbortSignal.timeout(RECEIPT_MS + Math.ceil(size / SLOW_BYTES_PER_MS));

/** @param {number} size The size of a send queue with a new message. */
function checkQueue(size) {
  if (size > UNSENT_MAX) throw new RangeError(`The send queue would exceed its limit of ${UNSENT_MAX} bytes.`);
}

/** A new idempotency key. */
const newKey = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(36)).join('-');

/** A random delay that grows with each failure. @param {number} failures */
const backoff = (failures) => Math.random() * Math.min(WAIT_MS_MAX, WAIT_MS * 2 ** failures);

/** @param {EventTarget} target @param {string} type @param {Note} [members] */
const fire = (target, type, members) => target.dispatchEvent(Object.assign(new Event(type), members));

/** Fires `open` if the target was connecting. @param {Emitter} target @param {Note} [members] */
function markOpen(target, members) {
  if (target.readyState) return;
  target.readyState = 1;
  fire(target, 'open', members);
}

/** @param {string | URL | (string | URL)[]} urls @param {Options} options @returns {Place[]} */
const placesOf = (urls, { token, since, echo }) => [urls].flat().map((text) => {
  const url = new URL(text, globalThis.location?.href);
  url.protocol = url.protocol.replace('ws', 'http');
  url.pathname = url.pathname.replace(/\/(connect\/?)?$/, '');
  const place = { url, token: cleanToken(token ?? url.searchParams.get('token')), since: String(since || 'now') };
  url.searchParams.delete('token');
  if (echo === false) url.searchParams.set('echo', 'false');
  return place;
});

/** `since` if it is a cursor. @param {Options['since']} since */
const cursorOf = (since) => (/^\w+-\d+$/.test(String(since)) ? String(since) : null);

/** An event target that also calls handlers such as `onopen`. */
class Emitter extends EventTarget {
  readyState = 0;

  /** @param {string[]} types Event types besides `open`, `error` and `close`. */
  constructor(...types) {
    super();
    this.addHandlers('open', 'error', 'close', ...types);
  }

  /** @param {string[]} types */
  addHandlers(...types) {
    for (const type of types) this.addEventListener(type, (event) => /** @type {any} */ (this)[`on${type}`]?.(event));
  }
}

/**
 * @template T
 * @typedef {object} LinkOwner
 * @property {Emitter} target Gets the `error` and `close` events, and holds `readyState`.
 * @property {Place[]} places
 * @property {Way<T>[]} ways The transports in order of preference. The first is a WebSocket.
 * @property {T} context Passed to each transport.
 * @property {Tell} hear Gets the events of the active transport.
 * @property {(code: number) => unknown} isFinal Whether a close code ends the link instead of causing a reconnect.
 * @property {() => unknown} mayUpgrade Whether a WebSocket may replace a working fallback.
 * @property {() => unknown} isIdle Whether everything has been sent.
 */

/** Keeps one transport open: picks the transport and the node, detects silence, and reconnects with backoff. @template T */
class Link {
  /** The active transport. @type {Attempt | null} */
  current = null;
  /** Consecutive failures, for the backoff. */
  misses = 0;
  /** The code and reason of the `close` event after a `close()`. */
  farewell = { code: 1000, reason: '' };
  #owner;
  /** Transports that are open or connecting. @type {Set<Attempt>} */
  #attempts = new Set();
  /** Remaining attempts, as transport and endpoint indexes. @type {[number, number][]} */
  #plan = [];
  #place = 0;
  #isWaiting = false;
  /** Whether the user has left the page. */
  #isLeft = false;
  #heard = 0;
  #slack = 1;
  #socketAgain = 0;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #watch;
  /** Functions that end a `pause`. @type {Set<() => void>} */
  #paused = new Set();
  /** Failure reasons from the current round of attempts. @type {Set<string>} */
  #reasons = new Set();

  /** @param {LinkOwner<T>} owner */
  constructor(owner) {
    this.#owner = owner;
    this.#listen('addEventListener');
  }

  /** Tries the transports in order until one opens. An open transport keeps running meanwhile. */
  connect(first = remembered()) {
    this.#tidy();
    this.#reasons.clear();
    const [ways, count] = [this.#owner.ways.length, this.#owner.places.length];
    this.#plan = Array.from({ length: ways * count }, (_, step) => (
      [(first + Math.floor(step / count)) % ways, (this.#place + step) % count]));
    this.#next();
  }

  /** Waits before a retry. @param {number} failures */
  pause(failures) {
    return this.wait(backoff(failures));
  }

  /** Waits at most until a transport opens or the link ends. @param {number} ms @returns {Promise<void>} */
  wait(ms) {
    return new Promise((resolve) => {
      if (this.#owner.target.readyState === 3) return resolve();
      const done = () => {
        clearTimeout(timer);
        this.#paused.delete(done);
        resolve();
      };
      const timer = setTimeout(done, ms);
      this.#paused.add(done);
    });
  }

  /** Closes the link permanently. */
  end({ code, reason } = this.farewell) {
    const { target, isIdle, hear } = this.#owner;
    if (target.readyState === 3) return;
    target.readyState = 3;
    this.current = null;
    this.#tidy();
    clearTimeout(this.#watch);
    this.#listen('removeEventListener');
    this.hurry();
    hear('close', { code, reason });
    fire(target, 'close', { code, reason, wasClean: (code < 4400 || code === STREAM_CLOSED) && isIdle() });
  }

  /** Ends every `pause`. */
  hurry() {
    for (const done of this.#paused) done();
  }

  /** @param {'addEventListener' | 'removeEventListener'} verb */
  #listen(verb) {
    globalThis[verb]?.('online', this.#wake);
    globalThis[verb]?.('pageshow', this.#wake);
    globalThis[verb]?.('pagehide', this.#leave);
    globalThis.document?.[verb]('visibilitychange', this.#wake);
    globalThis.document?.[verb]('freeze', this.#suspend);
  }

  #leave = () => {
    this.#isLeft = true;
  };

  /**
   * Disconnects a page that enters the back/forward cache, where the browser would keep its connection alive. This waits for `freeze`,
   * because the application may still publish in its own `pagehide` listener. `pageshow` reconnects.
   */
  #suspend = () => {
    if (!this.#isLeft) return;
    this.current = null;
    this.#tidy();
    clearTimeout(this.#watch);
    this.#isWaiting = true;
    this.#markLost();
  };

  #markLost() {
    const { target, hear } = this.#owner;
    if (target.readyState !== 1) return;
    target.readyState = 0;
    hear('lost');
  }

  /** Reconnects immediately, if needed, when the page becomes visible or the network returns. */
  #wake = (/** @type {Event} */ { type }) => {
    if (type === 'visibilitychange' && document.hidden) return;
    if (type === 'pageshow') this.#isLeft = false;
    this.hurry();
    if (this.#isWaiting || (this.current && Date.now() - this.#heard > SILENCE_MS)) this.connect();
  };

  #next() {
    const next = this.#plan.shift();
    clearTimeout(this.#timer);
    this.#timer = this.#plan.length
      ? setTimeout(() => this.#next(), NEXT_WAY_MS / this.#owner.places.length)
      : setTimeout(() => this.#fail("The relay does not respond, or the browser's connection limit is reached.", 1006), GIVE_UP_MS);
    if (next) this.#start(...next);
  }

  /** @param {number} way @param {number} place */
  #start(way, place) {
    const { ways, places, context } = this.#owner;
    /** @type {Attempt} */
    const attempt = { way, place, opened: 0, beat: 0, period: Infinity };
    this.#attempts.add(attempt);
    /** @type {Tell} */
    const tell = (name, note = {}) => {
      if (this.#attempts.has(attempt)) this.#hear(attempt, name, note);
    };
    try {
      Object.assign(attempt, ways[way](places[place], context, tell));
    } catch {
      // WebSocket is unavailable, or blocked for this page.
      tell('close');
    }
  }

  /** Stops every transport except the active one. */
  #tidy() {
    clearTimeout(this.#timer);
    this.#isWaiting = false;
    this.#plan = [];
    for (const attempt of this.#attempts) {
      if (attempt === this.current) continue;
      this.#attempts.delete(attempt);
      attempt.stop?.();
    }
  }

  /** @param {Attempt} attempt @param {string} name @param {Note} note */
  #hear(attempt, name, note) {
    // `join` may not have returned yet, so the application could not add its listeners.
    if (name === 'warning') return void setTimeout(fire, 0, this.#owner.target, 'error', note);
    this.#heard = Date.now();
    if (name === 'open') this.#opened(attempt, note);
    else if (name === 'close') this.#closed(attempt, note);
    else if (attempt !== this.current) return;
    else if (name === 'beat') this.#isAlive(attempt);
    else this.#owner.hear(name, note);
  }

  /** @param {Attempt} attempt @param {Note} note */
  #opened(attempt, note) {
    if (attempt !== this.current) {
      this.current = attempt;
      this.#tidy();
      clearTimeout(this.#watch);
      this.#place = attempt.place;
      attempt.opened = attempt.beat = Date.now();
      remember(attempt.way);
    }
    this.hurry();
    this.#owner.hear('open', note);
    this.#trySocket(attempt);
  }

  /** Tries to upgrade to a WebSocket. @param {Attempt} attempt */
  #trySocket({ way, place }) {
    if (way === 0 || !this.current || !this.#owner.mayUpgrade() || Date.now() < this.#socketAgain) return;
    this.#socketAgain = Date.now() + SOCKET_AGAIN_MS;
    this.#start(0, place);
  }

  /** Handles a heartbeat. After the first one, reconnects if they stop. @param {Attempt} attempt */
  #isAlive(attempt) {
    attempt.period = Math.min(attempt.period, this.#heard - attempt.beat);
    attempt.beat = this.#heard;
    clearTimeout(this.#watch);
    this.#watch = setTimeout(() => {
      // A large message on a slow network also looks like silence, so allow more time next time.
      this.#slack *= 2;
      this.connect();
    }, 2 * Math.max(SILENCE_MS, attempt.period) * this.#slack);
    this.#trySocket(attempt);
  }

  /** @param {Attempt} attempt @param {Note} why */
  #closed(attempt, { code = 1006, reason = '' }) {
    this.#attempts.delete(attempt);
    if (this.#owner.isFinal(code)) return this.end({ code, reason });
    if (attempt === this.current) {
      this.current = null;
      clearTimeout(this.#watch);
      if (Date.now() - attempt.opened > STEADY_MS) this.misses = 0;
      return this.#fail(reason || LOST, code);
    }
    // Other transports and nodes cannot help if the token is refused, or if the application could not provide one (code 0).
    if ((code >= 4400 || code === 0) && !this.current) return this.#fail(reason, code);
    if (reason) this.#reasons.add(reason);
    if (this.#plan.length) this.#next();
    else if (!this.#attempts.size) this.#fail([...this.#reasons].join(' ') || 'The relay cannot be reached.', code);
  }

  /**
   * Reconnects after a random delay, so that the clients of a failed node do not all return at once.
   * @param {string} message @param {number} code
   */
  #fail(message, code) {
    const { target } = this.#owner;
    if (!this.current) this.#markLost();
    fire(target, 'error', { message, code });
    if (target.readyState > 1) return this.end();
    this.#tidy();
    this.#isWaiting = true;
    this.#timer = setTimeout(() => this.connect(), backoff(this.misses++));
  }
}

class Channel extends Emitter {
  evicted = 0;
  /** The cursor of the last message that was received. @type {string | null} */
  #cursor = null;
  /** Whether the channel stores messages. A send-only client has no cursor to tell by. */
  #hasHistory = false;
  /** Received events that are not delivered yet, oldest first. @type {Pending[]} */
  #pending = [];
  /** Whether the URL has `echo=false`. The server cannot apply that to messages published over HTTP, so the client does. */
  #skipsOwn;
  /** The messages to skip: epoch, last sequence number and count of each confirmed batch. @type {[string, number, number][]} */
  #own = [];
  /** @type {Place[]} */
  #places;
  #confirm;
  #link;
  /** @type {(string | Blob)[]} */
  #unsent = [];
  #unsentSize = 0;
  /** The batch that is in flight or awaiting a retry. @type {Batch | null} */
  #batch = null;
  #batchMax = BATCH_MAX;
  #isSending = false;

  /** @param {string | URL | (string | URL)[]} urls @param {Options} options */
  constructor(urls, { token, since, echo, confirm = true }) {
    super('message', 'gap');
    this.#confirm = confirm;
    this.#places = placesOf(urls, { token, since, echo });
    this.#cursor = cursorOf(since);
    this.#skipsOwn = this.#places.some(({ url }) => /[?&]echo=(false|no|off|0)(&|$)/i.test(url.search));
    this.#link = new Link({
      target: this,
      places: this.#places,
      ways: WAYS,
      context: () => this.#cursor,
      hear: (name, note = {}) => this.#hear(name, note),
      // The channel no longer exists, or this client is not authorized.
      isFinal: (code) => code >= 4400,
      // Without a history, switching could lose messages.
      mayUpgrade: () => this.#cursor,
      isIdle: () => !this.#unsent.length,
    });
    this.#link.connect();
  }

  get cursor() {
    return this.#pending.length ? this.#pending[0].before : this.#cursor;
  }

  set cursor(cursor) {
    this.#cursor = cursor;
  }

  get bufferedAmount() {
    return this.#unsentSize + (this.#link.current?.unsent?.() ?? 0);
  }

  /** @param {string | ArrayBuffer | ArrayBufferView<ArrayBuffer> | Blob} data */
  send(data) {
    if (this.readyState > 1) throw new Error('The channel is closed.');
    const message = blobOf(data) ?? String(data);
    checkQueue(this.bufferedAmount + sizeOf(message));
    this.#unsent.push(message);
    this.#unsentSize += sizeOf(message);
    this.#flush();
  }

  close(code = 1000, reason = '') {
    if (this.readyState > 1) return;
    this.#link.farewell = { code, reason };
    if (!this.#unsent.length) return this.#link.end();
    // Queued messages are flushed before closing, provided that the next attempt succeeds.
    this.readyState = 2;
  }

  /** @param {string} name @param {Note} note */
  #hear(name, note) {
    if (name === 'open') this.#opened(note);
    else if (name === 'message') this.#take(note);
    else if (name === 'gap') this.#gap(note.lost, this.#cursor);
    // The last messages must not be lost because they wait for a receipt.
    else if (note.code === STREAM_CLOSED) for (const { event } of this.#pending.splice(0)) this.dispatchEvent(event);
  }

  /** @param {Note} message */
  #take({ cursor, data }) {
    if (isDuplicate(cursor, this.#cursor)) return;
    const before = this.#cursor;
    // The server's error messages have no cursor, and leave the position unchanged.
    this.#cursor = cursor || before;
    // A message can arrive before its receipt. If it may be the first of the batch in flight, it waits for the receipt.
    const batch = this.#skipsOwn && cursor && this.#batch && sizeOf(data) === sizeOf(this.#unsent[0]) ? this.#batch : null;
    this.#pending.push({ event: new MessageEvent('message', { data, lastEventId: this.#cursor ?? '' }), before, cursor, batch });
    this.#deliver();
  }

  /** @param {number | null} lost @param {string | null} before The cursor before the gap. */
  #gap(lost, before) {
    this.#pending.push({ event: Object.assign(new Event('gap'), { lost }), before });
    this.#deliver();
  }

  /** Delivers pending events in order, up to the first that waits for a receipt. */
  #deliver() {
    while (this.#pending.length && this.readyState < 3) {
      const { event, cursor, batch } = this.#pending[0];
      if (batch && batch === this.#batch && this.#pending.length < PENDING_MAX) return;
      this.#pending.shift();
      const [epoch, number] = split(cursor);
      this.#own = this.#own.filter(([other, last]) => other !== epoch || last >= number);
      if (!this.#own.some(([other, last, count]) => other === epoch && last - count < number)) this.dispatchEvent(event);
    }
  }

  /** @param {Note} note */
  #opened(note) {
    this.#hasHistory ||= Boolean(note.cursor || note.history);
    const before = this.#cursor;
    const [cursor, lost] = resumed(before, note);
    this.#cursor = cursor;
    this.evicted ||= note.evicted ?? 0;
    markOpen(this, { evicted: note.evicted ?? 0 });
    if (lost !== 0) this.#gap(lost, before);
    this.#flush();
  }

  /** Sends queued messages in order: over the WebSocket if no receipt is needed, otherwise as sequential HTTP requests. */
  async #flush() {
    if (this.#isSending) return;
    this.#isSending = true;
    while (this.#link.current && this.#unsent.length) {
      if (!this.#batch && this.#link.current.send && !(this.#hasHistory && this.#confirm)) this.#link.current.send(this.#sent(1)[0]);
      else await this.#post(this.#places[this.#link.current.place]);
      this.#deliver();
    }
    this.#isSending = false;
    if (this.readyState === 2) this.#link.end();
  }

  /** Removes messages from the send queue. @param {number} count */
  #sent(count) {
    const messages = this.#unsent.splice(0, count);
    for (const message of messages) this.#unsentSize -= sizeOf(message);
    this.#batch = null;
    return messages;
  }

  /** Builds the next request: as many text messages as fit, or a single message. @returns {Batch} */
  #gather() {
    let [count, size] = [1, sizeOf(this.#unsent[0])];
    if (isLine(this.#unsent[0])) {
      while (count < this.#batchMax && isLine(this.#unsent[count]) && size < BATCH_SIZE_MAX) size += sizeOf(this.#unsent[count++]);
    }
    const [first] = this.#unsent;
    const type = count > 1 ? 'application/x-ndjson' : typeof first === 'string' ? 'text/plain' : 'application/octet-stream';
    return { count, size, type, key: newKey(), body: count > 1 ? this.#unsent.slice(0, count).join('\n') : first, until: Infinity };
  }

  /** @param {Place} place */
  async #post(place) {
    const batch = this.#batch ??= this.#gather();
    const { count, body, size, type, key } = batch;
    const [began, hasReceipt] = [Date.now(), this.#hasHistory];
    if (began > batch.until) return fire(this, 'error', { message: NO_RECEIPT, code: 0, data: this.#sent(count) });
    // A retry does without `keepalive`, because the page's other requests may have used up the quota.
    const reserved = batch.until === Infinity && keepaliveSize + size < KEEPALIVE_MAX ? size + 1 : 0;
    keepaliveSize += reserved;
    try {
      // The browser counts a request towards the quota until its response has been read.
      const receipt = await ask(place, address(place, 'messages'), {
        method: 'POST',
        body,
        headers: { 'Content-Type': type, 'Idempotency-Key': key },
        keepalive: reserved > 0,
        signal: receiptTimeout(size),
      }).then((answer) => answer.text()).finally(() => { keepaliveSize -= reserved; });
      if (this.#skipsOwn && this.#cursor) this.#own.push([...split(JSON.parse(receipt).data.cursor), count]);
      this.#sent(count);
      this.#link.misses = 0;
      this.#batchMax = Math.min(BATCH_MAX, this.#batchMax * 2);
    } catch (error) {
      const { status = 0, message, isFinal } = /** @type {Failure} */ (error);
      const [isRefused, mayBeThere] = [isRefusal(status), !isRetryLater(status)];
      if (mayBeThere) batch.until = Math.min(batch.until, began + REPEAT_MS_MAX);
      if (isFinal && (status === 401 || status === 404)) {
        this.#link.end({ code: 4000 + status, reason: message });
      } else if (isRefused && count > 1) {
        // One message is too large or invalid, so the whole batch was rejected. Halve the batch to find it.
        [this.#batch, this.#batchMax] = [null, count >> 1];
      } else if (isRefused || (mayBeThere && !hasReceipt)) {
        fire(this, 'error', { message, code: status, data: this.#sent(count) });
      } else if (this.readyState === 2) {
        this.#link.end();
      } else {
        await this.#link.pause(this.#link.misses++);
      }
    }
  }
}

/** @type {typeof import('../wrs.d.ts').join} */
export const join = (urls, options = {}) => new Channel(urls, options);

/** @typedef {import('../wrs.d.ts').ConnectOptions} ConnectOptions */
/** @typedef {import('../wrs.d.ts').SubscribeOptions} SubscribeOptions */
/** @typedef {import('../wrs.d.ts').PublishOptions} PublishOptions */
/**
 * @typedef {object} Session What the transports need from a connection.
 * @property {string | null} [token] The latest token.
 * @property {() => Promise<string | null | undefined>} renew Gets a new token from the application.
 * @property {Map<string, Subscription>} subscriptions By channel.
 */
/**
 * @typedef {object} Multiplexer An open transport of a connection. It is the payload of the transport's `open` event.
 * @property {(operation: Note, respond: (result: Note) => void) => void} send Over HTTP, only `token` and `state` are available.
 * @property {(operations: Note[]) => Promise<Note>[]} publish Sends `publish` operations in order, and returns their results.
 * @property {Set<Subscription>} requested The subscriptions that the server has been asked for.
 * @property {Note[]} [channels] Only on an event stream: the result for each of `requested`.
 * @property {string | null} [user]
 * @property {object} [source]
 * @property {string | null} [token] Only on a WebSocket: the token that the server has accepted.
 */
/**
 * @typedef {object} Outgoing A message that a connection publishes.
 * @property {Note} operation
 * @property {number} size
 * @property {number} until The retry deadline.
 * @property {boolean} hasKey Whether the application has passed an idempotency key.
 * @property {(receipt: Note) => void} resolve
 * @property {(error: Failure) => void} reject
 * @property {boolean} [isAlone] Whether it needs a request of its own.
 * @property {boolean} [mayBePublished] Whether the outcome of an earlier attempt is unknown.
 * @property {boolean} [mayReturn] Whether the server may deliver it to this client in spite of `echo: false`.
 * @property {Note} [result] The result of the current attempt.
 */

/** Encodes a message in the server's JSON format. @param {string | Blob} message */
async function encode(message) {
  if (typeof message === 'string') return { data: message };
  const bytes = new Uint8Array(await message.arrayBuffer());
  return { type: 'binary', data: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join('')) };
}

/** The text of whatever a callback has thrown. @param {any} error */
const messageOf = (error) => String(error?.message ?? error);

/** The event for a message of a subscription. @param {Note} note @param {string | null} cursor */
function messageEvent(note, cursor) {
  const { channel, user, name, time, source } = note;
  return Object.assign(new MessageEvent('message', { data: plain(note).data, lastEventId: cursor ?? '' }), { channel, user, name, time, feedSource: source });
}

/** Whether the result of an operation is an error. @param {Note} result */
const isFailure = ({ code, message }) => code || message;

/**
 * Builds a transport of a connection, which starts with a new token. `run` resolves to the close code and reason.
 * @param {(place: Place, session: Session, tell: Tell, signal: AbortSignal) => Promise<Note | void>} run @returns {Way<Session>}
 */
const withToken = (run) => (place, session, tell) => {
  const stop = new AbortController();
  const start = () => (stop.signal.aborted ? {} : run(place, session, tell, stop.signal));
  session.renew().then(start, (error) => ({ code: 0, reason: messageOf(error) })).then(
    (why) => why && tell('close', why),
    ({ message, status, isFinal }) => tell('close', { code: isFinal ? 4000 + status : 1006, reason: message }),
  );
  return { stop: () => stop.abort() };
};

const sharedSocket = withToken((place, { token }, tell, signal) => new Promise((resolve) => {
  const ws = openSocket(address(place, 'connect', { beat: 'true' }), token, tell);
  /** The callbacks of pending operations, by id. @type {Map<number, (result: Note) => void>} */
  const waiting = new Map();
  let [lastId, largestId, largestSize, message] = [0, 0, 0, ''];
  /** @type {Multiplexer['send']} */
  const send = (operation, respond) => {
    const text = JSON.stringify({ ...operation, id: ++lastId });
    if (text.length > largestSize) [largestId, largestSize] = [lastId, text.length];
    waiting.set(lastId, respond);
    ws.send(text);
  };
  /** @type {Multiplexer['publish']} */
  const publish = (operations) => operations.map((operation) => new Promise((respond) => send(operation, respond)));
  ws.onmessage = ({ data }) => {
    const note = JSON.parse(data);
    const { event = '', id } = note;
    const respond = waiting.get(id);
    if (waiting.delete(id)) respond?.(note);
    else if (event === 'hello') tell('open', { ...note, send, publish, token, requested: new Set() });
    // The server explains a refused token before it closes the connection.
    else if (event === 'error') message = note.message;
    else tell(event, note);
  };
  ws.onclose = signal.onabort = (/** @type {Note} */ { code, reason }) => {
    ws.close();
    resolve({ code, reason: message || reason });
    // A frame that is too large must not be retried, because it would close the next connection too.
    for (const [id, respond] of waiting) respond({ message: reason || LOST, status: code === 1009 && id === largestId ? 413 : 0 });
    waiting.clear();
  };
}));

const sharedEvents = withToken(async (place, session, tell, signal) => {
  const list = [...session.subscriptions.values()].slice(0, STREAM_CHANNELS_MAX);
  /** Opens the transport. Without `client` there is no stream, and nothing to refresh. @param {Note} note */
  const open = (note) => {
    /** @type {Multiplexer['send']} */
    const send = ({ op, token = session.token, channel, state }, respond) => {
      if (!note.client) return respond({});
      const body = channel && JSON.stringify({ channel, state });
      // A refresh must not wait behind publishes for one of the browser's six connections.
      ask({ token }, address(place, `connections/${note.client}/${op}`), { method: 'PUT', body, priority: 'high', signal: receiptTimeout(0) })
        .then(() => respond({}), respond);
    };
    /** @type {Multiplexer['publish']} */
    const publish = (operations) => {
      const messages = operations.map(({ channel, type, data, name, key, token, delay, group }) => ({ channels: [channel], type, data, name, key, token, delay, group }));
      const body = JSON.stringify({ messages });
      const response = ask(session, address(place, 'messages'), { method: 'POST', body, signal: receiptTimeout(body.length) }).then((answer) => answer.json());
      // Without a stream, only a failed request shows that the node is gone.
      response.catch((error) => note.client || isRefusal(error.status ?? 0) || tell('close', { reason: error.message }));
      return messages.map((_, index) => response
        .then(({ message, data }) => (data[index].code ? { message, ...data[index] } : data[index]))
        .catch(({ message, status, code }) => ({ message, status, code, isShared: messages.length > 1 })));
    };
    tell('open', { ...note, send, publish, requested: new Set(list) });
  };
  // A stream needs at least one channel.
  if (!list.length) return ask({}, address(place, 'healthz'), { signal }).then(() => open({ channels: [] }));
  const url = address(place, 'events', {
    channels: list.map(({ channel }) => channel).join(),
    since: list.map((subscription) => subscription.since()).join(),
    beat: 'true',
    // One channel that is full or unavailable must not keep the others from opening.
    partial: 'true',
  });
  for (const token of new Set(list.map(({ token }) => token))) if (token) url.searchParams.append('token', token);
  /** @type {Note} */
  let why = {};
  try {
    await readEvents(await ask(session, url, { signal }), (name, note) => {
      if (name === 'open') open(note);
      else if (name === 'close') why = note;
      else tell(name, note);
    });
  } catch (error) {
    const { isFinal, status, code } = /** @type {Failure} */ (error);
    // Unless the user's token is at fault, the server has refused every channel. With 409, a namespace does not allow a wildcard.
    if (!(isFinal || status === 409) || TOKEN_ERRORS.includes(code ?? '')) throw error;
    return open({ channels: list.map(() => error) });
  }
  // The stream has ended with its last channel, and the connection stays open for new subscriptions.
  return why.code === STREAM_CLOSED ? open({ channels: [] }) : why;
});

/** One channel of a connection: its position, its users and its events. */
class Subscription extends Emitter {
  /** @type {Map<string, any>} */
  users = new Map();
  /** Only a wildcard fills it. @type {Map<string, any>} */
  latest = new Map();
  /** Consecutive refusals, for the backoff. */
  failures = 0;
  evicted = 0;
  /** With `echo: false`: the messages that this client is publishing, or has published and may still receive. @type {Set<Note>} */
  #own = new Set();
  /** The part of the presence list that has arrived so far. @type {Map<string, any>} */
  #incoming = new Map();
  #since;
  #connection;
  #onClosed;
  /** The presence states of the channel's connections, by member. @type {Map<string, { user: string, state: any }>} */
  states = new Map();
  /** @type {string | null} */
  member = null;
  /** The value of the last `setState`. @type {unknown} */
  ownState;

  /** @param {Connection} connection @param {string} channel @param {SubscribeOptions} options @param {() => void} onClosed */
  constructor(connection, channel, { since, token, echo, state }, onClosed) {
    super('message', 'gap', 'presence', 'join', 'leave', 'state');
    this.channel = channel;
    this.token = cleanToken(token) ?? undefined;
    this.echo = echo !== false;
    this.cursor = cursorOf(since);
    this.#since = String(since || 'now');
    this.#connection = connection;
    this.#onClosed = onClosed;
    if (state !== undefined) this.setState(state);
  }

  /** Where the next `subscribe` operation starts. */
  since() {
    return this.cursor ?? this.#since;
  }

  /** @param {unknown} data @param {PublishOptions} [options] */
  publish(data, options) {
    return this.#connection.publish(this.channel, data, { token: this.token, ...options });
  }

  /** @param {unknown} state */
  setState(state) {
    const text = JSON.stringify(state ?? null);
    if (new TextEncoder().encode(text).length > STATE_SIZE_MAX) throw new RangeError(`A state has at most ${STATE_SIZE_MAX} bytes of JSON.`);
    this.ownState = JSON.parse(text);
    this.#connection.sendState(this);
  }

  /** @param {Note} note */
  #applyState({ user, member, state }) {
    if (state !== null) this.states.set(member, { user, state });
    else if (!this.states.delete(member)) return;
    if (this.readyState < 2) fire(this, 'state', { user, member, state });
  }

  close(code = 1000, reason = '') {
    if (this.readyState > 1) return;
    this.readyState = 3;
    this.#onClosed();
    fire(this, 'close', { code, reason });
  }

  /**
   * Keeps a message from being delivered. The server does that only while it is subscribed to and published on the same WebSocket.
   * @param {Outgoing} message @returns {(receipt?: Note) => void} Takes the receipt, or nothing if the message was not published.
   */
  skip(message) {
    /** @type {Note} */
    let own = { message };
    this.#own.add(own);
    return (receipt) => {
      if (!this.#own.delete(own) || !receipt) return;
      const [[epoch, number], [here, last]] = [split(receipt.cursor), split(this.cursor)];
      if (epoch === here && number === last + 1) this.cursor = receipt.cursor;
      if (receipt.cursor) own = { cursor: receipt.cursor };
      if (receipt.cursor ? !isDuplicate(receipt.cursor, this.cursor) : message.mayReturn) this.#own.add(own);
      if (this.#own.size > PENDING_MAX) this.#own.delete(/** @type {Note} */ (this.#own.values().next().value));
    };
  }

  /** Recognizes this client's message by its cursor, or else by its content. @param {Note} note */
  #isOwn({ cursor, user, type, data, name }) {
    for (const own of this.#own) {
      const { operation: sent, mayReturn } = own.message ?? {};
      const isSame = own.cursor
        ? own.cursor === cursor
        : mayReturn && (!user || user === this.#connection.user) && sent.data === data && (sent.type ?? 'text') === type && sent.name === name;
      if (isSame || isDuplicate(own.cursor, cursor)) this.#own.delete(own);
      if (isSame) return true;
    }
    return false;
  }

  /** Handles an event of the channel. Messages have no name. @param {string} name @param {Note} note */
  hear(name, note) {
    const { cursor, lost, user, info } = note;
    if (!name) {
      if (isDuplicate(cursor, this.cursor)) return;
      this.cursor = cursor ?? this.cursor;
      if (this.#isOwn(note)) return;
      this.dispatchEvent(messageEvent(note, this.cursor));
    } else if (name === 'open') {
      const [next, missing] = resumed(this.cursor, note);
      this.cursor = next ?? null;
      this.failures = 0;
      this.#incoming = new Map();
      this.member = note.member ?? null;
      this.evicted ||= note.evicted ?? 0;
      // Without a history, what was published before this point cannot arrive any more.
      for (const own of this.#own) if (!next && own.message?.result && !isFailure(own.message.result)) this.#own.delete(own);
      markOpen(this, { evicted: note.evicted ?? 0 });
      if (missing !== 0) fire(this, 'gap', { lost: missing });
    } else if (name === 'gap') {
      this.cursor = cursor ?? this.cursor;
      fire(this, 'gap', { lost });
    } else if (name === 'presence') {
      for (const { user, info } of note.users) this.#incoming.set(user, info);
      if (note.more) return;
      [this.users, this.#incoming] = [this.#incoming, new Map()];
      // The current states follow the list.
      for (const [member, { user }] of this.states) this.#applyState({ user, member, state: null });
      if (this.readyState < 2) fire(this, name);
    } else if (name === 'state') {
      this.#applyState(note);
    } else if (name === 'join' || name === 'leave') {
      if (name === 'join') this.users.set(user, info);
      else this.users.delete(user);
      fire(this, name, { user, info });
      fire(this, 'presence');
    }
  }
}

/** A subscription to a pattern. It has no cursor. With `since: -1`, each snapshot brings `latest` up to date. */
class Wildcard extends Subscription {
  /** The entries of `latest` that the current snapshot has not confirmed. @type {Set<string>} */
  #stale = new Set();
  #hasOpened = false;

  /** @param {ConstructorParameters<typeof Subscription>} parameters */
  constructor(...parameters) {
    super(...parameters);
    this.addHandlers('synced', 'removed');
  }

  /** @param {string} name @param {Note} note */
  hear(name, note) {
    const { channel, cursor, truncated } = note;
    if (!name) {
      this.#stale.delete(channel);
      // A snapshot repeats the values that have not changed.
      if (cursor && this.latest.get(channel)?.lastEventId === cursor) return;
      const event = messageEvent(note, cursor);
      // Without snapshots, nothing would remove the entries of deleted channels.
      if (cursor && this.since() === '-1') this.latest.set(channel, event);
      this.dispatchEvent(event);
    } else if (name === 'open' || name === 'gap') {
      const isGap = this.#hasOpened;
      this.#hasOpened = true;
      this.#stale = new Set(this.latest.keys());
      this.failures = 0;
      markOpen(this, { evicted: 0 });
      if (isGap) this.#fire('gap', { lost: null });
    } else if (name === 'removed') {
      this.#remove(channel);
    } else if (name === 'synced') {
      if (!truncated) for (const stale of this.#stale) this.#remove(stale);
      this.#fire(name, { truncated });
    }
  }

  /** @param {string} channel */
  #remove(channel) {
    this.#stale.delete(channel);
    this.latest.delete(channel);
    this.#fire('removed', { channel });
  }

  /** A listener may have closed the subscription. @param {string} type @param {Note} members */
  #fire(type, members) {
    if (this.readyState < 2) fire(this, type, members);
  }
}

/**
 * @typedef {object} OutboxOwner
 * @property {Link<Session>} link
 * @property {() => Multiplexer | null} line
 * @property {() => boolean} isClosed
 * @property {() => unknown} hasHistory Whether the channel is known to deduplicate retries.
 * @property {(status: number, operation: Note) => boolean} isStale
 * @property {() => Promise<boolean>} logIn
 * @property {() => void} onEmpty
 */

/** The last `pipeline` number. */
let lastPipeline = 0;

/**
 * Publishes the messages of one channel in order, without waiting for each receipt. After a failure it waits for all outstanding
 * results, and then starts over with the first message that can be retried. On a WebSocket, the server skips the messages behind a
 * failed one. Where one has overtaken it nevertheless, the failed one is rejected, because a retry would change the order.
 */
class Outbox {
  /** The messages that are not in flight, oldest first. @type {Outgoing[]} */
  #queue = [];
  #owner;
  #isRunning = false;
  #failures = 0;
  #needsToken = false;
  #wake = () => {};

  /** @param {OutboxOwner} owner */
  constructor(owner) {
    this.#owner = owner;
  }

  /** @param {Outgoing} message */
  add(message) {
    this.#queue.push(message);
    if (this.#isRunning) this.#wake();
    else this.#run();
  }

  async #run() {
    const { link, line, isClosed, logIn, onEmpty } = this.#owner;
    this.#isRunning = true;
    while (this.#queue.length) {
      if (this.#needsToken && line()) this.#needsToken = !await logIn();
      const current = line();
      let mustWait = true;
      if (isClosed() || Date.now() > this.#queue[0].until) {
        this.#queue.shift()?.reject(failure(isClosed() ? CLOSED : NO_RECEIPT, { status: 0 }));
        continue;
      }
      if (current && !this.#needsToken) mustWait = this.#retry(await this.#send(current));
      if (mustWait) await link.pause(this.#failures++);
    }
    onEmpty();
  }

  /** Sends until the queue is empty or a message fails. Returns the results from the first failure on. @param {Multiplexer} line */
  async #send(line) {
    const pipeline = ++lastPipeline;
    /** @type {Outgoing[]} */
    const flight = [];
    for (;;) {
      while (flight[0]?.result && !isFailure(flight[0].result)) {
        const { resolve, result } = /** @type {Outgoing} */ (flight.shift());
        resolve(/** @type {Note} */ (result));
        this.#failures = 0;
      }
      // HTTP requests can overtake each other, so messages gather while one is in flight.
      const isBlocked = line !== this.#owner.line() || flight.some(({ result }) => line.channels || (result && isFailure(result)));
      const batch = this.#queue.splice(0, isBlocked ? 0 : this.#room(flight));
      const results = batch.length ? line.publish(batch.map(({ operation }) => ({ ...operation, pipeline }))) : [];
      batch.forEach((message, index) => {
        message.result = undefined;
        message.mayReturn ||= Boolean(line.channels);
        results[index].then((result) => {
          message.result = result;
          this.#wake();
        });
      });
      flight.push(...batch);
      if (flight.every(({ result }) => result)) return flight;
      await new Promise((resolve) => { this.#wake = () => resolve(null); });
    }
  }

  /** How many queued messages may follow those in flight. @param {Outgoing[]} flight */
  #room(flight) {
    // After a failure, a single message shows whether the channel works again.
    const all = [...flight, ...this.#queue.slice(0, (this.#failures ? 1 : IN_FLIGHT_MAX) - flight.length)];
    let size = 0;
    const end = all.findIndex((message, index) => (size += message.isAlone ? Infinity : message.size) > BATCH_SIZE_MAX && index);
    return (end < 0 ? all.length : end) - flight.length;
  }

  /** Settles messages or queues them again. Returns whether to wait before the next attempt. @param {Outgoing[]} messages */
  #retry(messages) {
    const lastPublished = messages.map(({ result = {} }) => !isFailure(result)).lastIndexOf(true);
    let mustWait = false;
    this.#queue.unshift(...messages.filter((message, index) => {
      const { result = {}, operation, hasKey, resolve, reject } = message;
      if (!isFailure(result)) return resolve(result);
      const { status = 0, code, isShared } = result;
      // One invalid or large message makes the server refuse a whole request.
      if (isShared && (status === 400 || status === 413)) return message.isAlone = true;
      const isStale = this.#owner.isStale(status, operation);
      const isUnknown = !isRefusal(status) && !isRetryLater(status);
      const isSafe = isUnknown ? hasKey || this.#owner.hasHistory() : isStale || status === SKIPPED || !isRefusal(status);
      if (!isSafe || index < lastPublished) {
        return reject(failure(result.message ?? code, { status: isSafe && message.mayBePublished ? 0 : status, code }));
      }
      if (isUnknown) message.mayBePublished = message.mayReturn = true;
      this.#needsToken ||= isStale;
      mustWait ||= status !== SKIPPED;
      return true;
    }));
    return mustWait;
  }
}

/** Many subscriptions over one transport. The server keeps no session, so each new transport subscribes again at the last cursors. */
class Connection extends Emitter {
  /** @type {string | null} */
  user = null;
  #link;
  /** @type {Session} */
  #session;
  /** Whether the application supplies new tokens. */
  #canRenew;
  /** @type {Multiplexer | null} */
  #line = null;
  /** The subscriptions that are open on the transport, by the server's name for their channel. @type {Map<string, Subscription>} */
  #routes = new Map();
  /** By channel, while it has messages to publish. @type {Map<string, Outbox>} */
  #outboxes = new Map();
  /** Settles once the last message is encoded. Reading a `Blob` takes time, and later messages must not overtake it. */
  #encoded = Promise.resolve({});
  #unsentCount = 0;
  #unsentSize = 0;
  /** @type {Promise<boolean> | null} */
  #login = null;
  /** The subscriptions with a state update in flight on the transport, and whether another must follow. @type {Map<Subscription, boolean>} */
  #stateUpdates = new Map();

  /** @param {string | URL | (string | URL)[]} urls @param {ConnectOptions} options */
  constructor(urls, { token }) {
    super();
    const places = placesOf(urls, {});
    this.#canRenew = typeof token === 'function';
    this.#session = {
      subscriptions: new Map(),
      renew: async () => (this.#session.token = cleanToken(typeof token === 'function' ? await token() : token ?? places[0].token)),
    };
    this.#link = new Link({
      target: this,
      places,
      ways: [sharedSocket, sharedEvents],
      context: this.#session,
      hear: (name, note = {}) => this.#hear(name, note),
      // A new token may be accepted where the last one was not. Without a token, 4401 only means that there were no subscriptions.
      isFinal: (code) => code >= 4400 && (code !== 4401 || (!this.#canRenew && this.#session.token)),
      mayUpgrade: () => true,
      isIdle: () => !this.#unsentCount,
    });
    // The token callback may use the connection, so it must not run before `connect` has returned.
    Promise.resolve().then(() => this.readyState || this.#link.connect());
  }

  get transport() {
    return this.#line && (this.#line.channels ? 'sse' : 'websocket');
  }

  /** @param {string} channel @param {SubscribeOptions} [options] */
  subscribe(channel, options = {}) {
    const { subscriptions } = this.#session;
    if (this.readyState > 1) throw new Error(CLOSED);
    if (subscriptions.has(channel) || channel.includes(',')) throw new Error(`The channel ${channel} is invalid or already subscribed.`);
    const subscription = new (channel.includes('*') ? Wildcard : Subscription)(this, channel, options, () => {
      subscriptions.delete(channel);
      this.#update();
    });
    subscriptions.set(channel, subscription);
    this.#update();
    return subscription;
  }

  /** @param {string} channel @param {unknown} data @param {PublishOptions} [options] */
  async publish(channel, data, { name, key, token, delay, group } = {}) {
    const message = blobOf(data) ?? (typeof data === 'string' ? data : JSON.stringify(data));
    const [size, until] = [sizeOf(message), Date.now() + REPEAT_MS_MAX];
    checkQueue(this.#unsentSize + size);
    this.#unsentSize += size;
    this.#unsentCount++;
    /** @type {((receipt?: Note) => void) | undefined} */
    let onSettled;
    /** @type {Note | undefined} */
    let receipt;
    try {
      const next = () => encode(message);
      const content = await (this.#encoded = this.#encoded.then(next, next));
      const operation = { op: 'publish', channel, ...content, name, key: key ?? newKey(), token: cleanToken(token) ?? undefined, delay, group };
      receipt = await new Promise((resolve, reject) => {
        const outgoing = { operation, size, until, hasKey: Boolean(key), resolve, reject };
        const subscription = this.#session.subscriptions.get(channel);
        if (subscription?.echo === false) onSettled = subscription.skip(outgoing);
        this.#outbox(channel).add(outgoing);
      });
      return { cursor: receipt?.cursor, clients: receipt?.clients, ...(receipt?.group && { group: receipt.group }) };
    } finally {
      onSettled?.(receipt);
      this.#unsentSize -= size;
      this.#unsentCount--;
    }
  }

  async refresh() {
    const until = Date.now() + REPEAT_MS_MAX;
    for (let failures = 0; ; await this.#link.pause(failures++)) {
      const hasToken = this.#line && await this.#renew();
      if (this.readyState > 1 || Date.now() > until) throw failure(this.readyState > 1 ? CLOSED : NO_RECEIPT, { status: 0 });
      if (!this.#line || !hasToken) continue;
      const result = await this.#sendToken(this.#line);
      // Subscriptions and messages may be waiting for this token.
      if (!isFailure(result)) return this.#link.hurry();
      const { message, status = 0, code } = result;
      if (isRefusal(status)) throw failure(message ?? code, { status, code });
    }
  }

  close() {
    this.#link.end();
  }

  /**
   * Sends a subscription's state. HTTP requests can overtake each other, so one update is in flight at a time, and the newest follows it.
   * @param {Subscription} subscription
   */
  async sendState(subscription) {
    const [line, updates] = [this.#line, this.#stateUpdates];
    const isOpen = () => line === this.#line && subscription.readyState === 1;
    if (!line || subscription.ownState === undefined) return;
    const isRunning = updates.has(subscription);
    updates.set(subscription, true);
    if (isRunning) return;
    for (let failures = 0; updates.get(subscription) && isOpen();) {
      updates.set(subscription, false);
      /** @type {Note} */
      const result = await new Promise((respond) => line.send({ op: 'state', channel: subscription.channel, state: subscription.ownState }, respond));
      if (!isFailure(result) || !isOpen()) continue;
      const { status = 0, code, message = code } = result;
      fire(subscription, 'error', { message, code: status });
      if (isRefusal(status)) continue;
      updates.set(subscription, true);
      await this.#link.pause(failures++);
    }
    updates.delete(subscription);
  }

  /** @param {string} channel */
  #outbox(channel) {
    const outbox = this.#outboxes.get(channel) ?? new Outbox({
      link: this.#link,
      line: () => this.#line,
      isClosed: () => this.readyState > 1,
      hasHistory: () => this.#session.subscriptions.get(channel)?.cursor,
      isStale: (status, operation) => this.#isStale(status, operation),
      logIn: () => this.#logIn(),
      onEmpty: () => this.#outboxes.delete(channel),
    });
    this.#outboxes.set(channel, outbox);
    return outbox;
  }

  /** Applies the latest token to an open transport. @param {Multiplexer} line @returns {Promise<Note>} */
  async #sendToken(line) {
    const { token } = this.#session;
    // An anonymous event stream cannot get a user.
    if (token && line.channels && line.user === null) {
      this.#reopen();
      await this.#link.wait(GIVE_UP_MS);
      return this.#line ? {} : { message: LOST };
    }
    /** @type {Note} */
    const result = await new Promise((respond) => line.send({ op: 'token', token }, respond));
    if (isFailure(result)) return result;
    [line.token, this.user] = [token, result.user ?? this.user];
    // The previous token may not have allowed a state.
    for (const subscription of this.#routes.values()) this.sendState(subscription);
    return result;
  }

  /** Gets a new token after a 401, for example because the user has logged in meanwhile. Returns whether a retry may succeed. */
  #logIn() {
    const logIn = async () => {
      if (!await this.#renew()) return false;
      const [line, { token }] = [this.#line, this.#session];
      // Each HTTP request has the latest token.
      if (!line || line.channels || !token || token === line.token) return true;
      const { message, status } = await this.#sendToken(line);
      if (status && this.readyState < 2) fire(this, 'error', { message, code: status });
      return !message;
    };
    return this.#login ??= logIn().finally(() => { this.#login = null; });
  }

  /** Replaces the event stream. It is stopped first, so that channels without cursors get no duplicates. */
  #reopen() {
    this.#line = this.#link.current = null;
    this.#link.connect(1);
  }

  /** Gets a new token. Returns whether that has worked. */
  #renew() {
    return this.#session.renew().then(() => true, (error) => {
      if (this.readyState < 2) fire(this, 'error', { message: messageOf(error), code: 0 });
      return false;
    });
  }

  /** Whether a refusal is due to a token that the application can replace. @param {number} status @param {{ token?: unknown }} options */
  #isStale(status, { token }) {
    return status === 401 && this.#canRenew && !token;
  }

  /** @param {string} name @param {Note} note */
  #hear(name, note) {
    const subscription = this.#routes.get(note.match ?? note.channel);
    if (name === 'open') {
      this.#opened(/** @type {Multiplexer} */ (note));
    } else if (name === 'lost' || name === 'close') {
      this.#line = null;
      for (const subscription of this.#session.subscriptions.values()) {
        if (name === 'close') subscription.close(note.code, note.reason);
        else subscription.readyState = 0;
      }
    } else if (name === 'expiring') {
      if (this.#canRenew) this.refresh().catch(({ message, status }) => this.readyState > 1 || fire(this, 'error', { message, code: status }));
    } else if (subscription?.readyState === 1) {
      if (name === 'unsubscribed') this.#dropped(subscription, note.code, note.code >= 4400, note.reason);
      else subscription.hear(name, note);
    }
  }

  /** @param {Multiplexer} line */
  #opened(line) {
    const requested = [...line.requested];
    this.#line = line;
    this.#routes.clear();
    this.#stateUpdates = new Map();
    this.user = line.user === undefined ? this.user : line.user;
    this.#update();
    markOpen(this);
    line.channels?.forEach((result, index) => this.#subscribed(line, requested[index], result));
  }

  /** Makes the transport's subscriptions match the application's. */
  #update() {
    const line = this.#line;
    if (!line) return;
    const { requested, channels, send } = line;
    const wanted = [...this.#session.subscriptions.values()];
    const removed = [...requested].filter(({ readyState }) => readyState > 1);
    const added = wanted.slice(0, channels ? STREAM_CHANNELS_MAX : Infinity).filter((subscription) => !requested.has(subscription));
    if (!channels) {
      for (const subscription of removed) {
        requested.delete(subscription);
        send({ op: 'unsubscribe', channel: subscription.channel }, () => {});
      }
      for (const subscription of added) {
        const { channel, token, echo } = subscription;
        requested.add(subscription);
        send({ op: 'subscribe', channel, since: subscription.since(), token, echo }, (result) => this.#subscribed(line, subscription, result));
      }
    } else if (removed.length || added.length) {
      // The channels of a stream are fixed.
      this.#reopen();
    } else {
      for (const subscription of wanted.slice(STREAM_CHANNELS_MAX)) {
        subscription.readyState = 0;
        // `subscribe` may not have returned yet, so the application could not add its listeners.
        setTimeout(fire, 0, subscription, 'error', { message: `An event stream has at most ${STREAM_CHANNELS_MAX} channels.`, code: 429 });
      }
    }
  }

  /** Handles the result of a `subscribe` operation. @param {Multiplexer} line @param {Subscription} subscription @param {Note} result */
  #subscribed(line, subscription, result) {
    const { channel, status, code, message = code } = result;
    // Status 0 means that the transport has ended, and the next one subscribes again.
    if (line !== this.#line || subscription.readyState > 1 || status === 0) return;
    if (isFailure(result)) {
      const isFinal = isRefusal(status) && !this.#isStale(status, subscription);
      return this.#dropped(subscription, isFinal ? 4000 + status : status, isFinal, message);
    }
    this.#routes.set(channel, subscription);
    subscription.hear('open', result);
    // Unlike `subscribe`, the `state` operation reports a refusal.
    this.sendState(subscription);
  }

  /**
   * The server has refused or ended a subscription. Closes it, or subscribes again after a delay.
   * @param {Subscription} subscription @param {number} code @param {boolean} isFinal
   */
  async #dropped(subscription, code, isFinal, message = 'The server has ended the subscription.') {
    const line = /** @type {Multiplexer} */ (this.#line);
    if (isFinal) {
      line.requested.delete(subscription);
      return subscription.close(code, message);
    }
    subscription.readyState = 0;
    fire(subscription, 'error', { message, code });
    await this.#link.pause(subscription.failures++);
    // An event stream is reopened, and gets a new token anyway.
    if (code === 401 && line === this.#line && !line.channels && subscription.readyState < 2) await this.#logIn();
    if (line === this.#line && line.requested.delete(subscription)) this.#update();
  }
}

/** @type {typeof import('../wrs.d.ts').connect} */
export const connect = (urls, options = {}) => new Connection(urls, options);
