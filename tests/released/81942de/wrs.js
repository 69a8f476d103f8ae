// The JavaScript client of wrs: a channel that looks like a WebSocket, works without one, and goes on exactly where it stopped.
//
// A channel is heard in one of three ways: by a WebSocket, by Server-Sent Events, or by long polls. A way is a function that begins
// at a place of the history, tells what it hears by the relay's own names (`open`, `message`, `gap`, `beat`, `close`), and returns how
// to stop it. `Channel` decides which way counts. Rule guarded: where the channel has a history, each of its messages is handed on once
// and in order, and each message that is sent arrives once and in order, whatever breaks in between.
//
// Nodes serve this file without its comments, so a comment has lines of its own.

/** @typedef {import('./wrs.d.ts').Options} Options */
/** @typedef {{ url: URL, token: string | null, since: string }} Place The channel as one node has it. */
/** @typedef {Record<string, any>} Note What the relay says beside a name. */
/** @typedef {(name: string, note?: Note) => void} Tell */
/** @typedef {{ stop: () => void, send?: (data: string | Blob) => void, unsent?: () => number }} Line A way in use. */
/** @typedef {(place: Place, cursor: () => string | null, tell: Tell) => Line} Way */
/** @typedef {Partial<Line> & { way: number, place: number, opened: number, beat: number, period: number }} Attempt */
/** @typedef {{ count: number, body: string | Blob, size: number, type: string, key: string, until: number }} Batch `until`: may be repeated. */

// A way that has not opened after this time gets company by the next.
const NEXT_WAY_MS = 2_500;
// When the last way was started so long ago and none has opened, all begin anew.
const GIVE_UP_MS = 10_000;
// The wait before the first attempt to connect again is at most this, and doubles with each attempt up to the second.
const WAIT_MS = 500;
const WAIT_MS_MAX = 20_000;
// A connection that lasted so long was a good one: the wait begins small again.
const STEADY_MS = 5_000;
// How long the way that worked is taken first, and how often a WebSocket is tried beside another way.
const REMEMBER_MS = 30 * 60_000;
const SOCKET_AGAIN_MS = 5 * 60_000;
// How long a poll waits for a message.
const POLL_MS = 25_000;
// Relays give a sign of life every 30 s. Who looks again after this much silence connects anew; without a look it takes twice as long.
const SILENCE_MS = 40_000;
// Messages that wait to be sent, in characters or bytes. `send` throws beyond it.
const UNSENT_MAX = 16 << 20;
// Messages in one request, and their characters.
const BATCH_MAX = 1_000;
const BATCH_SIZE_MAX = 60_000;
// The relay knows a repeated request for five minutes. After this time, one without a receipt is not repeated but reported.
const REPEAT_MS_MAX = 4 * 60_000;
// How long a receipt may take, and how many bytes a slow line carries in a millisecond.
const RECEIPT_MS = 30_000;
const SLOW_BYTES_PER_MS = 4;
// A browser finishes a request of a page that is left if it is no longer than this, in characters.
const LAST_WORDS_MAX = 15_000;
// Refusals that no attempt can change. Others may be a proxy's, or pass.
const FINAL = [400, 401, 403, 404];

/** The address of a part of the channel. @param {Place} place @param {string} path @param {Record<string, string>} [query] */
function address({ url }, path, query = {}) {
  const part = new URL(url);
  part.pathname = `${url.pathname}/${path}`;
  for (const name in query) part.searchParams.set(name, query[name]);
  return part;
}

/** Asks the relay by HTTP. A refusal is thrown, with the relay's reason. @param {Place} place @param {URL} url @param {RequestInit} options */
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

/** A message as the relay writes it in JSON. @param {Note} message */
function plain({ cursor, type, data }) {
  return { cursor, data: type === 'binary' ? Uint8Array.from(atob(data), (char) => char.charCodeAt(0)).buffer : data };
}

/** @typedef {(path: string, query: Record<string, string>) => Promise<Response>} Get */
/** A way by HTTP: runs until it ends or is stopped. @param {(get: Get, tell: Tell) => Promise<void>} run @returns {Way} */
const byHttp = (run) => (place, cursor, tell) => {
  const stop = new AbortController();
  /** @type {Get} */
  const get = (path, query) => {
    const headers = new Headers();
    // In a header the cursor leaves the address as it is, so that a browser asks only once whether the page may.
    if (cursor()) headers.set('Last-Event-ID', String(cursor()));
    return ask(place, address(place, path, { since: place.since, ...query }), { headers, signal: stop.signal });
  };
  run(get, tell).then(
    () => tell('close'),
    // Whoever may only send has nothing to wait for, and can do so by requests.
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
    // In this format all data is JSON on one line, behind its name and its cursor.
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
  // The first is answered at once, and says that this way works.
  for (let wait = 1; ; wait = POLL_MS) {
    const { data, cursor, resume, lost } = await (await get('messages', { limit: '1000', wait: String(wait) })).json();
    const [epoch, first] = split(data[0]?.cursor);
    tell('open', { cursor: epoch ? `${epoch}-${first - 1}` : cursor, resume, lost });
    for (const message of data) tell('message', plain(message));
    tell('beat');
  }
});

const WAYS = [socket, events, polls];

/** Epoch and number of a cursor. @param {string | null} [cursor] @returns {[string, number]} */
function split(cursor) {
  const [epoch, number] = (cursor ?? '').split('-');
  return [epoch, Number(number)];
}

/** @type {Record<string, string>} */
const page = {};
/** What outlives a reload, where there is such a thing. */
function memory() {
  try {
    return globalThis.document ? localStorage : page;
  } catch {
    return page;
  }
}

/** The way that worked last. */
function remembered() {
  const [way, time] = (memory()['wrs.way'] ?? '').split(' ').map(Number);
  return WAYS[way] && Date.now() - time < REMEMBER_MS ? way : 0;
}

/** Whether a message can share a request with others, as one of its lines. @param {unknown} message */
const isLine = (message) => typeof message === 'string' && !/^$|\n|\r$/.test(message);

/** @param {string | Blob} message */
const sizeOf = (message) => typeof message === 'string' ? message.length : message.size;

class Channel extends EventTarget {
  readyState = 0;
  /** @type {string | null} */
  cursor = null;
  /** @type {Place[]} */
  #places;
  #confirm;
  /** Ways that are in use or begin. @type {Set<Attempt>} */
  #attempts = new Set();
  /** The one that counts. @type {Attempt | null} */
  #current = null;
  /** What is tried next, as way and place. @type {[number, number][]} */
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
  /** What is under way, or has to be repeated. @type {Batch | null} */
  #batch = null;
  #batchMax = BATCH_MAX;
  #isSending = false;
  #hurry = () => {};
  /** Why the ways that were tried together have failed. @type {Set<string>} */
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
      const place = { url, token: token ?? url.searchParams.get('token'), since: since || 'now' };
      url.searchParams.delete('token');
      return place;
    });
    if (/^\w+-\d+$/.test(since ?? '')) this.cursor = /** @type {string} */ (since);
    for (const type of ['open', 'message', 'gap', 'error', 'close']) {
      this.addEventListener(type, (event) => /** @type {any} */ (this)[`on${type}`]?.(event));
    }
    this.#listen('addEventListener');
    this.#connect();
  }

  get bufferedAmount() {
    return this.#unsentSize + (this.#current?.unsent?.() ?? 0);
  }

  /** @param {string | ArrayBuffer | ArrayBufferView<ArrayBuffer> | Blob} data */
  send(data) {
    if (this.readyState > 1) throw new Error('The channel is closed.');
    const isBinary = data instanceof Blob || data instanceof ArrayBuffer || ArrayBuffer.isView(data);
    // A blob is a copy: what is sent stays as it is now.
    const message = isBinary ? new Blob([data]) : String(data);
    if (this.bufferedAmount + sizeOf(message) > UNSENT_MAX) throw new RangeError(`More than ${UNSENT_MAX} bytes wait to be sent.`);
    this.#unsent.push(message);
    this.#unsentSize += sizeOf(message);
    this.#flush();
  }

  close(code = 1000, reason = '') {
    if (this.readyState > 1) return;
    this.#farewell = { code, reason };
    if (!this.#unsent.length) return this.#end(this.#farewell);
    // What was sent before goes out first, if the next attempt succeeds.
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

  /** Somebody looks, or the network is back: connects at once where that is due. */
  #wake = (/** @type {Event} */ { type }) => {
    if (type === 'visibilitychange' && document.hidden) return;
    this.#hurry();
    if (this.#isWaiting || (this.#current && Date.now() - this.#heard > SILENCE_MS)) this.#connect();
  };

  /** Starts one way after the other until one opens. One that is open goes on meanwhile. */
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
      : setTimeout(() => this.#wait(), GIVE_UP_MS);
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
      Object.assign(attempt, WAYS[way](this.#places[place], () => this.cursor, tell));
    } catch {
      // There is no WebSocket here, or the page may not have one.
      tell('close');
    }
  }

  /** Ends every way but the one that counts. */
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

  /** Connects again after a random time, so that the clients of a node that has died do not come all at once. */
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
    else if (name === 'gap') this.#fire('gap', { lost: note.lost });
    else if (name === 'beat') this.#isAlive(attempt);
  }

  /** @param {Note} message */
  #take({ cursor, data }) {
    const [[epoch, number], [here, last]] = [split(cursor), split(this.cursor)];
    // A way that has just taken over begins where it was started, and the last one went on from there.
    if (epoch && epoch === here && number <= last) return;
    this.cursor = cursor || null;
    this.dispatchEvent(new MessageEvent('message', { data, lastEventId: cursor ?? '' }));
  }

  /** @param {Attempt} attempt @param {Note} note */
  #opened(attempt, { cursor, resume, lost }) {
    if (attempt !== this.#current) {
      this.#current = attempt;
      this.#tidy();
      clearTimeout(this.#watch);
      this.#place = attempt.place;
      attempt.opened = attempt.beat = Date.now();
      memory()['wrs.way'] = `${attempt.way} ${Date.now()}`;
    }
    const missing = lost === null ? null : split(cursor)[1] - split(this.cursor)[1];
    const isGap = resume === 'gap' && (missing === null || missing > 0);
    if (isGap || !cursor || !this.cursor) this.cursor = cursor;
    if (this.readyState === 0) {
      this.readyState = 1;
      this.#fire('open');
    }
    if (isGap) this.#fire('gap', { lost: missing });
    this.#hurry();
    this.#flush();
    this.#trySocket(attempt);
  }

  /** Without a history a change of ways could lose messages, so the way stays until it ends. @param {Attempt} attempt */
  #trySocket({ way, place }) {
    if (way === 0 || !this.cursor || Date.now() < this.#socketAgain) return;
    this.#socketAgain = Date.now() + SOCKET_AGAIN_MS;
    this.#start(0, place);
  }

  /** The relay gives signs of life. Once it has begun to, they may not end. @param {Attempt} attempt */
  #isAlive(attempt) {
    attempt.period = Math.min(attempt.period, this.#heard - attempt.beat);
    attempt.beat = this.#heard;
    clearTimeout(this.#watch);
    this.#watch = setTimeout(() => {
      // A long message on a slow line is silent, too: next time there is more time.
      this.#slack *= 2;
      this.#connect();
    }, 2 * Math.max(SILENCE_MS, attempt.period) * this.#slack);
    this.#trySocket(attempt);
  }

  /** @param {Attempt} attempt @param {Note} why */
  #closed(attempt, { code = 1006, reason = '' }) {
    this.#attempts.delete(attempt);
    // The channel is gone, or this client may not hear it.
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

  /** Sends what waits, in order: by the socket what needs no receipt, and one request after the other by HTTP. */
  async #flush() {
    if (this.#isSending) return;
    this.#isSending = true;
    while (this.#current && this.#unsent.length) {
      if (!this.#batch && this.#current.send && !(this.cursor && this.#confirm)) this.#current.send(this.#sent(1)[0]);
      else await this.#post(this.#places[this.#current.place]);
    }
    this.#isSending = false;
    if (this.readyState === 2) this.#end(this.#farewell);
  }

  /** Takes messages out of the queue. @param {number} count */
  #sent(count) {
    const messages = this.#unsent.splice(0, count);
    for (const message of messages) this.#unsentSize -= sizeOf(message);
    this.#batch = null;
    return messages;
  }

  /** The next request: as many texts as can share one, or a single message. @returns {Batch} */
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
    const [began, hasReceipt] = [Date.now(), Boolean(this.cursor)];
    if (began > batch.until) return this.#fire('error', { message: 'No receipt came in time.', code: 0, data: this.#sent(count) });
    try {
      await ask(place, address(place, 'messages'), {
        method: 'POST',
        body,
        headers: { 'Content-Type': type, 'Idempotency-Key': key },
        keepalive: size < LAST_WORDS_MAX,
        signal: AbortSignal.timeout(RECEIPT_MS + Math.ceil(size / SLOW_BYTES_PER_MS)),
      });
      this.#sent(count);
      this.#misses = 0;
      this.#batchMax = Math.min(BATCH_MAX, this.#batchMax * 2);
    } catch (error) {
      const { status = 0, message, isFinal } = /** @type {{ status?: number, message: string, isFinal?: boolean }} */ (error);
      const isRefused = status >= 400 && status < 500 && status !== 408 && status !== 429;
      // 429 and 503: certainly not sent. Whatever else has no receipt may have arrived, and only a history knows repeats, for a while.
      const mayBeThere = status !== 429 && status !== 503;
      if (mayBeThere) batch.until = Math.min(batch.until, began + REPEAT_MS_MAX);
      if (isFinal && (status === 401 || status === 404)) {
        this.#end({ code: 4000 + status, reason: message });
      } else if (isRefused && count > 1) {
        // One of them is too long or wrong, and none was taken: it is found by halves.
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
