// The wrs JavaScript client. It has a WebSocket-like API, falls back to HTTP, and reconnects and resumes automatically.
//
// There are three transports: WebSocket, Server-Sent Events and long polling. Each is a function (`Way`) that subscribes at a cursor,
// reports the server's events (`open`, `message`, `gap`, `beat`, `close`) and returns a handle that stops it. `Channel` picks the
// active transport. Invariant: on a channel with a history, every message is delivered once and in order, and every published
// message is stored once and in order, across any connection failures.
//
// The server strips comments from this file line by line, so a `//` comment must be on its own line.

/** @typedef {import('./wrs.d.ts').Options} Options */
/** @typedef {{ url: URL, token: string | null, since: string }} Place The channel's endpoint on one node. */
/** @typedef {Record<string, any>} Note The payload of a server event. */
/** @typedef {(name: string, note?: Note) => void} Tell */
/** @typedef {{ stop: () => void, send?: (data: string | Blob) => void, unsent?: () => number }} Line A running transport. */
/** @typedef {(place: Place, cursor: () => string | null, tell: Tell) => Line} Way */
/** @typedef {Partial<Line> & { way: number, place: number, opened: number, beat: number, period: number }} Attempt */
/** @typedef {{ count: number, body: string | Blob, size: number, type: string, key: string, until: number }} Batch `until`: retry deadline. */
/** @typedef {{ event: Event, before: string | null, cursor?: string, batch?: Batch | null }} Pending An event that awaits delivery. */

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
// With `echo=false`, at most this many events wait for a receipt. Beyond that they are delivered, even if they may be this client's own.
const PENDING_MAX = 10_000;
// Statuses that a retry cannot fix. Others may be temporary or come from a proxy.
const FINAL = [400, 401, 403, 404];

/** Builds the URL of one of the channel's endpoints. @param {Place} place @param {string} path @param {Record<string, string>} [query] */
function address({ url }, path, query = {}) {
  const part = new URL(url);
  part.pathname = `${url.pathname}/${path}`;
  for (const name in query) part.searchParams.set(name, query[name]);
  return part;
}

/** Sends an HTTP request. Throws with the server's reason if it fails. @param {Place} place @param {URL} url @param {RequestInit} options */
async function ask({ token }, url, options) {
  const headers = new Headers(options.headers);
  if (token) headers.set('Authorization', `Bearer ${token}`);
  const answer = await fetch(url, { cache: 'no-store', ...options, headers });
  if (answer.ok) return answer;
  const { detail, status, code } = await answer.json().catch(() => ({}));
  throw Object.assign(new Error(detail ?? `HTTP status ${answer.status}`), { status: answer.status, code, isFinal: FINAL.includes(status) });
}

/** @type {Way} */
function socket(place, cursor, tell) {
  const url = address(place, 'connect', { since: cursor() ?? place.since });
  url.protocol = url.protocol.replace('http', 'ws');
  const ws = new WebSocket(url, place.token ? ['wrs.cursor', `wrs.token.${place.token}`] : ['wrs.cursor']);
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

const events = byHttp(async (get, tell) => {
  const { body } = await get('events', { format: 'json', beat: 'true' });
  const reader = /** @type {ReadableStream} */ (body).pipeThrough(new TextDecoderStream()).getReader();
  let [text, name, id] = ['', '', ''];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    if (!value.includes('\n')) continue;
    const lines = text.split('\n');
    text = lines.pop() ?? '';
    // With format=json, each event's data is one line of JSON, after its name and cursor.
    for (const line of lines) {
      const data = line.slice(line.indexOf(' ') + 1);
      if (line.startsWith('event:')) [name, id] = [data, ''];
      else if (line.startsWith('id:')) id = data;
      else if (line.startsWith('data:') && name === 'wrs.json') tell('message', plain(JSON.parse(data)));
      else if (line.startsWith('data:')) tell(name.slice(4), { cursor: id || null, ...JSON.parse(data) });
    }
  }
});

const polls = byHttp(async (get, tell) => {
  // The first poll returns immediately and confirms that this transport works.
  for (let wait = 1; ; wait = POLL_MS) {
    const { data, cursor, resume, lost } = await (await get('messages', { limit: '1000', wait: String(wait) })).json();
    const [epoch, first] = split(data[0]?.cursor);
    tell('open', { cursor: epoch ? `${epoch}-${first - 1}` : cursor, resume, lost });
    for (const message of data) tell('message', plain(message));
    tell('beat');
  }
});

const WAYS = [socket, events, polls];

/** Splits a cursor into its epoch and sequence number. @param {string | null} [cursor] @returns {[string, number]} */
function split(cursor) {
  const [epoch, number] = (cursor ?? '').split('-');
  return [epoch, Number(number)];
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

class Channel extends EventTarget {
  readyState = 0;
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
  /** Transports that are open or connecting. @type {Set<Attempt>} */
  #attempts = new Set();
  /** The active transport. @type {Attempt | null} */
  #current = null;
  /** Remaining attempts, as transport and endpoint indexes. @type {[number, number][]} */
  #plan = [];
  #place = 0;
  #misses = 0;
  #isWaiting = false;
  #heard = 0;
  #slack = 1;
  #socketAgain = 0;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #watch;
  /** @type {(string | Blob)[]} */
  #unsent = [];
  #unsentSize = 0;
  /** The batch that is in flight or awaiting a retry. @type {Batch | null} */
  #batch = null;
  #batchMax = BATCH_MAX;
  #isSending = false;
  #hurry = () => {};
  /** Failure reasons from the current round of attempts. @type {Set<string>} */
  #reasons = new Set();
  #farewell = { code: 1000, reason: '' };

  /** @param {string | URL | (string | URL)[]} urls @param {Options} options */
  constructor(urls, { token, since, confirm = true }) {
    super();
    this.#confirm = confirm;
    this.#places = [urls].flat().map((text) => {
      const url = new URL(text, globalThis.location?.href);
      url.protocol = url.protocol.replace('ws', 'http');
      url.pathname = url.pathname.replace(/\/(connect\/?)?$/, '');
      const place = { url, token: token ?? url.searchParams.get('token'), since: String(since || 'now') };
      url.searchParams.delete('token');
      return place;
    });
    if (/^\w+-\d+$/.test(String(since))) this.#cursor = String(since);
    this.#skipsOwn = this.#places.some(({ url }) => /[?&]echo=(false|no|off|0)(&|$)/i.test(url.search));
    for (const type of ['open', 'message', 'gap', 'error', 'close']) {
      this.addEventListener(type, (event) => /** @type {any} */ (this)[`on${type}`]?.(event));
    }
    this.#listen('addEventListener');
    this.#connect();
  }

  get cursor() {
    return this.#pending.length ? this.#pending[0].before : this.#cursor;
  }

  set cursor(cursor) {
    this.#cursor = cursor;
  }

  get bufferedAmount() {
    return this.#unsentSize + (this.#current?.unsent?.() ?? 0);
  }

  /** @param {string | ArrayBuffer | ArrayBufferView<ArrayBuffer> | Blob} data */
  send(data) {
    if (this.readyState > 1) throw new Error('The channel is closed.');
    const isBinary = data instanceof Blob || data instanceof ArrayBuffer || ArrayBuffer.isView(data);
    // A Blob copies the data, so the caller can reuse its buffer.
    const message = isBinary ? new Blob([data]) : String(data);
    if (this.bufferedAmount + sizeOf(message) > UNSENT_MAX) throw new RangeError(`The send queue would exceed its limit of ${UNSENT_MAX} bytes.`);
    this.#unsent.push(message);
    this.#unsentSize += sizeOf(message);
    this.#flush();
  }

  close(code = 1000, reason = '') {
    if (this.readyState > 1) return;
    this.#farewell = { code, reason };
    if (!this.#unsent.length) return this.#end(this.#farewell);
    // Queued messages are flushed before closing, provided that the next attempt succeeds.
    this.readyState = 2;
  }

  /** @param {string} type @param {Note} [members] */
  #fire(type, members) {
    this.dispatchEvent(Object.assign(new Event(type), members));
  }

  /** @param {'addEventListener' | 'removeEventListener'} verb */
  #listen(verb) {
    globalThis[verb]?.('online', this.#wake);
    globalThis[verb]?.('pageshow', this.#wake);
    globalThis.document?.[verb]('visibilitychange', this.#wake);
  }

  /** Reconnects immediately, if needed, when the page becomes visible or the network returns. */
  #wake = (/** @type {Event} */ { type }) => {
    if (type === 'visibilitychange' && document.hidden) return;
    this.#hurry();
    if (this.#isWaiting || (this.#current && Date.now() - this.#heard > SILENCE_MS)) this.#connect();
  };

  /** Tries the transports in order until one opens. An open transport keeps running meanwhile. */
  #connect() {
    this.#tidy();
    this.#reasons.clear();
    const [first, count] = [remembered(), this.#places.length];
    this.#plan = Array.from({ length: WAYS.length * count }, (_, step) => (
      [(first + Math.floor(step / count)) % WAYS.length, (this.#place + step) % count]));
    this.#next();
  }

  #next() {
    const next = this.#plan.shift();
    clearTimeout(this.#timer);
    this.#timer = this.#plan.length
      ? setTimeout(() => this.#next(), NEXT_WAY_MS / this.#places.length)
      : setTimeout(() => this.#fail("The relay does not respond, or the browser's connection limit is reached.", 1006), GIVE_UP_MS);
    if (next) this.#start(...next);
  }

  /** @param {number} way @param {number} place */
  #start(way, place) {
    /** @type {Attempt} */
    const attempt = { way, place, opened: 0, beat: 0, period: Infinity };
    this.#attempts.add(attempt);
    /** @type {Tell} */
    const tell = (name, note = {}) => {
      if (this.#attempts.has(attempt)) this.#hear(attempt, name, note);
    };
    try {
      Object.assign(attempt, WAYS[way](this.#places[place], () => this.#cursor, tell));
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
      if (attempt === this.#current) continue;
      this.#attempts.delete(attempt);
      attempt.stop?.();
    }
  }

  #delay() {
    return Math.random() * Math.min(WAIT_MS_MAX, WAIT_MS * 2 ** this.#misses++);
  }

  /** Reconnects after a random delay, so that the clients of a failed node do not all return at once. */
  #wait() {
    if (this.readyState > 1) return this.#end(this.#farewell);
    this.#tidy();
    this.#isWaiting = true;
    this.#timer = setTimeout(() => this.#connect(), this.#delay());
  }

  /** @param {Attempt} attempt @param {string} name @param {Note} note */
  #hear(attempt, name, note) {
    this.#heard = Date.now();
    if (name === 'open') this.#opened(attempt, note);
    else if (name === 'close') this.#closed(attempt, note);
    else if (attempt !== this.#current) return;
    else if (name === 'message') this.#take(note);
    else if (name === 'gap') this.#gap(note.lost, this.#cursor);
    else if (name === 'beat') this.#isAlive(attempt);
  }

  /** @param {Note} message */
  #take({ cursor, data }) {
    const [[epoch, number], [here, last]] = [split(cursor), split(this.#cursor)];
    // Drop duplicates: a new transport starts at a cursor that the previous one may have since passed.
    if (epoch && epoch === here && number <= last) return;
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

  /** @param {Attempt} attempt @param {Note} note */
  #opened(attempt, { cursor, resume, lost, history }) {
    this.#hasHistory ||= Boolean(cursor || history);
    if (attempt !== this.#current) {
      this.#current = attempt;
      this.#tidy();
      clearTimeout(this.#watch);
      this.#place = attempt.place;
      attempt.opened = attempt.beat = Date.now();
      remember(attempt.way);
    }
    const before = this.#cursor;
    const missing = lost === null ? null : split(cursor)[1] - split(before)[1];
    const isGap = resume === 'gap' && (missing === null || missing > 0);
    if (isGap || !cursor || !before) this.#cursor = cursor;
    if (this.readyState === 0) {
      this.readyState = 1;
      this.#fire('open');
    }
    if (isGap) this.#gap(missing, before);
    this.#hurry();
    this.#flush();
    this.#trySocket(attempt);
  }

  /** Tries to upgrade to a WebSocket. Skipped without a history, where switching could lose messages. @param {Attempt} attempt */
  #trySocket({ way, place }) {
    if (way === 0 || !this.#cursor || Date.now() < this.#socketAgain) return;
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
      this.#connect();
    }, 2 * Math.max(SILENCE_MS, attempt.period) * this.#slack);
    this.#trySocket(attempt);
  }

  /** @param {Attempt} attempt @param {Note} why */
  #closed(attempt, { code = 1006, reason = '' }) {
    this.#attempts.delete(attempt);
    // The channel no longer exists, or this client is not authorized.
    if (code >= 4400) return this.#end({ code, reason });
    if (attempt === this.#current) {
      this.#current = null;
      clearTimeout(this.#watch);
      if (Date.now() - attempt.opened > STEADY_MS) this.#misses = 0;
      if (this.readyState === 1) this.readyState = 0;
      return this.#fail(reason || 'The connection was lost.', code);
    }
    if (reason) this.#reasons.add(reason);
    if (this.#plan.length) this.#next();
    else if (!this.#attempts.size) this.#fail([...this.#reasons].join(' ') || 'The relay cannot be reached.', code);
  }

  /** @param {string} message @param {number} code */
  #fail(message, code) {
    this.#fire('error', { message, code });
    this.#wait();
  }

  /** @param {{ code: number, reason: string }} why */
  #end({ code, reason }) {
    if (this.readyState === 3) return;
    this.readyState = 3;
    this.#current = null;
    this.#tidy();
    clearTimeout(this.#watch);
    this.#listen('removeEventListener');
    this.#hurry();
    this.#fire('close', { code, reason, wasClean: code < 4400 && !this.#unsent.length });
  }

  /** Sends queued messages in order: over the WebSocket if no receipt is needed, otherwise as sequential HTTP requests. */
  async #flush() {
    if (this.#isSending) return;
    this.#isSending = true;
    while (this.#current && this.#unsent.length) {
      if (!this.#batch && this.#current.send && !(this.#hasHistory && this.#confirm)) this.#current.send(this.#sent(1)[0]);
      else await this.#post(this.#places[this.#current.place]);
      this.#deliver();
    }
    this.#isSending = false;
    if (this.readyState === 2) this.#end(this.#farewell);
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
    const key = Array.from(crypto.getRandomValues(new Uint32Array(4)), (part) => part.toString(36)).join('-');
    return { count, size, type, key, body: count > 1 ? this.#unsent.slice(0, count).join('\n') : first, until: Infinity };
  }

  /** @param {Place} place */
  async #post(place) {
    const batch = this.#batch ??= this.#gather();
    const { count, body, size, type, key } = batch;
    const [began, hasReceipt] = [Date.now(), this.#hasHistory];
    if (began > batch.until) return this.#fire('error', { message: 'Timed out waiting for a publish receipt.', code: 0, data: this.#sent(count) });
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
        signal: AbortSignal.timeout(RECEIPT_MS + Math.ceil(size / SLOW_BYTES_PER_MS)),
      }).then((answer) => answer.text()).finally(() => { keepaliveSize -= reserved; });
      if (this.#skipsOwn && this.#cursor) this.#own.push([...split(JSON.parse(receipt).data.cursor), count]);
      this.#sent(count);
      this.#misses = 0;
      this.#batchMax = Math.min(BATCH_MAX, this.#batchMax * 2);
    } catch (error) {
      const { status = 0, message, isFinal } = /** @type {{ status?: number, message: string, isFinal?: boolean }} */ (error);
      const isRefused = status >= 400 && status < 500 && status !== 408 && status !== 429;
      // 429 and 503 mean not published. After any other failure the outcome is unknown, and only a history deduplicates retries.
      const mayBeThere = status !== 429 && status !== 503;
      if (mayBeThere) batch.until = Math.min(batch.until, began + REPEAT_MS_MAX);
      if (isFinal && (status === 401 || status === 404)) {
        this.#end({ code: 4000 + status, reason: message });
      } else if (isRefused && count > 1) {
        // One message is too large or invalid, so the whole batch was rejected. Halve the batch to find it.
        [this.#batch, this.#batchMax] = [null, count >> 1];
      } else if (isRefused || (mayBeThere && !hasReceipt)) {
        this.#fire('error', { message, code: status, data: this.#sent(count) });
      } else if (this.readyState === 2) {
        this.#end(this.#farewell);
      } else {
        await new Promise((done) => {
          this.#hurry = () => done(undefined);
          setTimeout(done, this.#delay());
        });
      }
    }
  }
}

/** @type {typeof import('./wrs.d.ts').join} */
export const join = (urls, options = {}) => new Channel(urls, options);
