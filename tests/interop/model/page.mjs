// A web page: one client of the store, its user, and its views. It records everything that the application gets to see.

import { realDate, sleep } from './clock.mjs';
import { describeError } from './node_backend.mjs';
import { JWT_SECRET } from './servers.mjs';

const TOKEN_SECONDS = 3600;

function tokenOf(signToken, user, channels) {
  // The clients' clock is ahead of the server's.
  const iat = Math.floor(realDate() / 1000);
  return signToken(JWT_SECRET, user, { receive: channels, send: channels, claims: { iat, exp: iat + TOKEN_SECONDS } });
}

/** A view, and what it has shown. */
class Observed {
  /** The messages and gaps, as one list for each user. */
  sessions = [];
  /** Every snapshot of a stream. */
  snapshots = [];
  view;
  #unsubscribe = null;

  constructor(fields) {
    Object.assign(this, fields);
    this.startSession();
  }

  get isPaused() {
    return !this.#unsubscribe;
  }

  get session() {
    return this.sessions.at(-1);
  }

  startSession() {
    this.sessions.push({ events: [], openedAt: null });
  }

  resume(now) {
    this.#unsubscribe ??= this.view.subscribe((snapshot) => {
      if (this.kind === 'stream') this.snapshots.push(snapshot);
      // Only the first user's snapshots are certain not to be left over from an earlier connection.
      if (snapshot.status === 'open' && this.sessions.length === 1) this.session.openedAt ??= now();
    });
  }

  pause() {
    this.#unsubscribe?.();
    this.#unsubscribe = null;
  }
}

export class Page {
  /** @type {Map<string, Observed>} */
  views = new Map();
  /** Counts the users who have logged in. */
  #user = 0;
  #isLoggedOut = false;
  /** The user whose token the client has got last, or `null` if it has been told of a logout. */
  #toldUser;
  /** The connection of the previous user, until the client has replaced it. */
  #outdatedRelay = null;
  #client;
  #now;

  /** @param {() => number} now Orders the events of a run. */
  constructor({ createClient, signToken }, url, names, now) {
    this.#now = now;
    this.#client = createClient({
      url,
      token: () => {
        const user = this.#isLoggedOut ? null : this.#user;
        if (typeof this.#toldUser === 'number' && user !== this.#toldUser) this.#outdatedRelay = this.#client.get().relay;
        this.#toldUser = user;
        return user === null ? null : tokenOf(signToken, `user${user}`, [...names.patterns, names.inbox(user)]);
      },
    });
    // The token function is awaited, so the old user's connection can still deliver messages in the microtasks before it closes.
    this.#client.subscribe(({ relay }) => {
      if (!this.#outdatedRelay || relay === this.#outdatedRelay) return;
      this.#outdatedRelay = null;
      for (const observed of this.views.values()) observed.startSession();
    });
  }

  get user() {
    return this.#user;
  }

  get isOpen() {
    return this.#client.get().status === 'open';
  }

  /** Whether the client has asked for a token since the last login or logout. */
  get knowsUser() {
    return this.#toldUser === (this.#isLoggedOut ? null : this.#user);
  }

  /** A client can be open without a user, as after a logout. */
  get isConnectedAsUser() {
    return this.knowsUser && this.isOpen && [null, `user${this.#user}`].includes(this.#client.get().user);
  }

  logOut() {
    this.#isLoggedOut = true;
  }

  logInNextUser() {
    this.#isLoggedOut = false;
    this.#user += 1;
  }

  /** The result does not matter, because the checks look at what the views show. */
  refresh() {
    Promise.resolve(this.#client.refresh()).catch(() => {});
  }

  publish({ channel, data }) {
    return this.#client.channel(channel).publish(data).then(({ cursor }) => ({ cursor }), describeError);
  }

  /** @param {{ channel: string, since?: string | number, keep: number, owner?: number }} fields Only `owner` may read an inbox. */
  addChannelView(id, fields) {
    const observed = new Observed({ kind: 'channel', ...fields });
    this.#add(id, observed, this.#client.channel(fields.channel, {
      since: fields.since,
      keep: fields.keep,
      onMessage: ({ cursor, data }) => observed.session.events.push({ cursor, data }),
      onGap: ({ lost }) => observed.session.events.push({ isGap: true, lost }),
    }));
  }

  addStreamView(id, channel) {
    this.#add(id, new Observed({ kind: 'stream', channel }), this.#client.stream(channel));
  }

  /** @param {import('./table.mjs').Table} table @param {string[]} loads What happens during the first loads. */
  addLiveView(id, table, { applies, loads }) {
    const remaining = [...loads];
    async function load() {
      const behaviour = remaining.shift();
      const rows = table.rows();
      if (behaviour === 'fail') throw new Error('The database is down.');
      // The message of this commit overtakes the rows, which lack its change.
      if (behaviour === 'race') await table.commit();
      if (behaviour) await sleep(behaviour === 'slow' ? 3 : 0.5);
      return rows;
    }
    function apply(rows, message) {
      const row = message.json();
      return row.version > (rows[row.id]?.version ?? 0) ? { ...rows, [row.id]: row } : rows;
    }
    this.#add(id, new Observed({ kind: 'live', channel: table.channel, table }), this.#client.live(table.channel, applies ? { load, apply } : { load }));
  }

  pause(id) {
    this.views.get(id)?.pause();
  }

  resume(id) {
    this.views.get(id)?.resume(this.#now);
  }

  close() {
    for (const observed of this.views.values()) observed.pause();
    this.#client.close();
  }

  #add(id, observed, view) {
    observed.view = view;
    this.views.set(id, observed);
    observed.resume(this.#now);
  }
}

/** A page that uses `join`, which has no receipts: a message is confirmed when it has left the buffer without an error. */
export class JoinedPage {
  events = [];
  #channel;
  #errors = new Map();

  constructor({ join, signToken }, url, channel) {
    this.#channel = join(`${url}/channels/${channel}`, { token: tokenOf(signToken, 'guest', [channel]), since: 'all' });
    this.#channel.onmessage = ({ cursor, data }) => this.events.push({ cursor, data });
    this.#channel.ongap = ({ lost }) => this.events.push({ isGap: true, lost });
    this.#channel.onerror = ({ message, code, data, isUncertain }) => {
      for (const each of data ?? []) this.#errors.set(each, describeError({ message, status: code, isUncertain }));
    };
  }

  async publish({ data }) {
    this.#channel.send(data);
    while (this.#channel.bufferedAmount && this.#channel.readyState < WebSocket.CLOSING) await sleep(1);
    return this.#errors.get(data) ?? {};
  }

  close() {
    this.#channel.close();
  }
}
