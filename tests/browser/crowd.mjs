// A relay, an application's backend and its pages, on simulated time. The same scenario always gives the same result.
/* global ReadableStream, Response */

import { setImmediate as nextTurn } from 'node:timers/promises';
import { fileURLToPath, pathToFileURL } from 'node:url';

export const CLIENTS = fileURLToPath(new URL('../../clients', import.meta.url));
export const RELAY = 'http://relay.invalid/prefix';
const ROUND_TRIP_MS = 20;

export const jwtOf = (claims) => `a.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.c`;
const claimsOf = (token) => (token ? JSON.parse(Buffer.from(token.split('.')[1], 'base64url')) : {});

class Clock {
  now = 0;
  /** The timers of each millisecond. */
  #timers = new Map();

  set = (callback, delay, ...args) => {
    const timer = { run: () => callback(...args) };
    const at = this.now + Math.max(1, Math.ceil(delay || 0));
    if (!this.#timers.get(at)?.push(timer)) this.#timers.set(at, [timer]);
    return timer;
  };

  clear = (timer) => { if (timer) timer.run = null; };

  sleep = (ms) => new Promise((resolve) => { this.set(resolve, ms); });

  async pass(seconds) {
    await nextTurn();
    for (const end = this.now + seconds * 1000; this.now < end;) {
      const due = this.#timers.get(++this.now);
      if (!due) continue;
      this.#timers.delete(this.now);
      for (const timer of due) timer.run?.();
      await nextTurn();
    }
  }
}

/** Serves its requests in order, including those that their clients have given up. */
class Backend {
  perSecond = Infinity;
  /** A proxy in front of it responds with 504 after this time. */
  proxySeconds = Infinity;
  /** When each request has arrived. */
  requests = [];
  #busyUntil = 0;
  #clock;

  constructor(clock) {
    this.#clock = clock;
  }

  get backlogSeconds() {
    return Math.max(0, this.#busyUntil - this.#clock.now) / 1000;
  }

  request(signal) {
    const { now, set } = this.#clock;
    this.requests.push(now);
    this.#busyUntil = Math.max(this.#busyUntil, now) + 1000 / this.perSecond;
    return new Promise((resolve, reject) => {
      signal?.addEventListener('abort', () => reject(signal.reason));
      if (this.backlogSeconds > this.proxySeconds) set(reject, this.proxySeconds * 1000, new Error('504'));
      else set(resolve, this.#busyUntil - now + ROUND_TRIP_MS);
    });
  }
}

/** What `connect()` needs of a node, and of the network in front of it. */
class Relay {
  isUp = true;
  hasWebSockets = true;
  /** Whether HTTP requests fail, as they do without CORS. */
  blocksHttp = false;
  /** Whether requests without a token fail. */
  blocksProbes = false;
  /** Returns a proxy's own response while the node is down. Without it, connections are refused. */
  proxyResponse = null;
  /** The token of each connection that has been accepted. */
  tokens = [];
  expiries = 0;
  #sessions = new Set();
  #lastId = 0;
  #clock;

  constructor(clock) {
    this.#clock = clock;
    this.#beat();
  }

  #beat() {
    for (const { send } of this.#sessions) send({ event: 'beat' });
    this.#clock.set(() => this.#beat(), 30_000);
  }

  stop() {
    this.isUp = false;
    for (const session of this.#sessions) session.end(1012);
  }

  #accept(token, send, close) {
    const { set, clear } = this.#clock;
    let timers = [];
    const session = {
      id: `${++this.#lastId}`,
      user: claimsOf(token).sub ?? null,
      send,
      end: (code) => {
        timers.forEach(clear);
        if (this.#sessions.delete(session)) close(code);
      },
      setToken: (next) => {
        const left = claimsOf(next).exp * 1000 - this.#clock.now;
        const expire = () => { this.expiries++; session.end(4401); };
        timers.forEach(clear);
        if (!Number.isNaN(left)) timers = [set(send, Math.max(left - 60_000, left / 2), { event: 'expiring' }), set(expire, left)];
      },
    };
    this.#sessions.add(session);
    if (token) this.tokens.push(token);
    session.setToken(token);
    return session;
  }

  openSocket(url, protocols) {
    const token = protocols.find((name) => name.startsWith('wrs.token.'))?.slice('wrs.token.'.length);
    const send = (fields) => socket.onmessage({ data: JSON.stringify(fields) });
    let session;
    const handshake = this.#clock.set(() => {
      const passes = this.hasWebSockets && url.startsWith(`${RELAY.replace('http', 'ws')}/connect`) && (token || !this.blocksProbes);
      if (!this.isUp || !passes) return socket.onclose({ code: 1006 });
      session = this.#accept(token, send, (code) => socket.onclose({ code }));
      send({ event: 'hello', user: session.user });
    }, ROUND_TRIP_MS);
    const socket = {
      send: (text) => {
        const { id, op, channel, token: next } = JSON.parse(text);
        if (op === 'token') session.setToken(next);
        this.#clock.set(send, ROUND_TRIP_MS, { id, channel, ...(op === 'token' && { user: claimsOf(next).sub }) });
      },
      close: () => {
        this.#clock.clear(handshake);
        this.#clock.set(() => session?.end(1000));
      },
    };
    return socket;
  }

  async fetch(url, { headers, signal }) {
    await this.#clock.sleep(ROUND_TRIP_MS);
    signal.throwIfAborted();
    const token = headers.get('Authorization')?.slice('Bearer '.length);
    if (!this.isUp && this.proxyResponse) return this.proxyResponse();
    if (!this.isUp || this.blocksHttp || (this.blocksProbes && !token)) throw new TypeError('fetch failed');
    const [route, id] = url.slice(RELAY.length + 1).split(/[/?]/);
    if (route === 'readyz') return Response.json({ message: 'Success: the node is ready.' });
    if (route === 'events') return this.#openStream(new URL(url).searchParams.get('channels'), token, signal);
    if (route === 'connections') [...this.#sessions].find((session) => session.id === id).setToken(token);
    return Response.json({ message: 'Success: done.' });
  }

  #openStream(channels, token, signal) {
    const start = (stream) => {
      const send = ({ event, ...fields }) => stream.enqueue(Buffer.from(`event: wrs.${event}\ndata: ${JSON.stringify(fields)}\n\n`));
      const session = this.#accept(token, send, () => stream.close());
      signal.addEventListener('abort', () => session.end());
      send({ event: 'open', client: session.id, user: session.user, channels: channels ? [{ channel: channels }] : [] });
    };
    return new Response(new ReadableStream({ start }));
  }
}

/** Runs a scenario with the clients in a directory. Meanwhile the process has the simulated clock, random numbers and network. */
export async function simulate(scenario, clients = CLIENTS) {
  const load = (path) => import(pathToFileURL(`${clients}/js/${path}`));
  const [{ connect }, { createClient }, { preferTransport }] = await Promise.all(['src/index.js', 'store/index.js', 'src/preferred-transport.js'].map(load));
  const clock = new Clock();
  const [relay, backend, listeners] = [new Relay(clock), new Backend(clock), new Map()];
  const listenersOf = (type) => listeners.get(type) ?? listeners.set(type, new Set()).get(type);
  let [seed, lastTokenId] = [1, 0];
  const replacements = [
    [globalThis, 'setTimeout', clock.set],
    [globalThis, 'clearTimeout', clock.clear],
    [globalThis, 'fetch', (url, init) => relay.fetch(url, init)],
    [globalThis, 'WebSocket', function WebSocket(url, protocols) { return relay.openSocket(url, protocols); }],
    [globalThis, 'addEventListener', (type, listener) => listenersOf(type).add(listener)],
    [globalThis, 'removeEventListener', (type, listener) => listenersOf(type).delete(listener)],
    [Date, 'now', () => clock.now],
    [performance, 'now', () => clock.now],
    [Math, 'random', () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647],
  ];
  const originals = replacements.map(([object, name]) => [object, name, object[name]]);
  for (const [object, name, value] of replacements) object[name] = value;
  preferTransport(0);

  /** Even users get a new JWT from each call. The others keep theirs until it is about to expire. */
  function tokenFunction(user, lifetime) {
    let claims = { exp: 0 };
    return async () => {
      await backend.request();
      const now = Math.floor(clock.now / 1000);
      if (user % 2 === 0 || claims.exp - now <= 60) claims = { sub: `user-${user}`, exp: now + lifetime, jti: ++lastTokenId };
      return jwtOf(claims);
    };
  }

  /** Returns the seconds until all pages work, or `Infinity`. A page is a function that tells whether it works. */
  async function untilAll(pages, secondsMax) {
    for (let seconds = 1; seconds <= secondsMax; seconds++) {
      await clock.pass(1);
      if (pages.every((works) => works())) return seconds;
    }
    return Infinity;
  }

  /** Opens pages while the backend is fast, and then limits it to `perSecond`. */
  async function open(count, perSecond, openPage) {
    const pages = Array.from({ length: count }, (_, user) => openPage(user));
    if (await untilAll(pages, 5) === Infinity) throw new Error('The pages have not opened.');
    await clock.pass(10);
    Object.assign(backend, { perSecond, requests: [] });
    return pages;
  }

  try {
    return await scenario({
      clock,
      relay,
      backend,
      connect,
      untilAll,
      dispatch: (type) => [...listenersOf(type)].forEach((listener) => listener()),
      /** Pages that get their tokens from the backend. `lifetime` is in seconds. */
      openPages: (count, perSecond, lifetime = 3600) => open(count, perSecond, (user) => {
        const room = connect(RELAY, { token: tokenFunction(user, lifetime) }).subscribe('room:1');
        return () => room.readyState === 1;
      }),
      /** Pages that load a live view from the backend. Its channel has no history, so each reconnect causes a load. */
      openViews: (count, perSecond, { hasTokenFunction = false } = {}) => open(count, perSecond, (user) => {
        const token = hasTokenFunction ? tokenFunction(user, 3600) : jwtOf({ sub: `user-${user}` });
        const view = createClient({ url: RELAY, token }).live('room:1', { load: ({ signal }) => backend.request(signal) });
        let isCurrent = false;
        view.subscribe(({ isStale }) => { isCurrent = !isStale; });
        return () => isCurrent;
      }),
      async restart(seconds) {
        relay.stop();
        await clock.pass(seconds);
        relay.isUp = true;
      },
    });
  } finally {
    for (const [object, name, value] of originals) object[name] = value;
  }
}
