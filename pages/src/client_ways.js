// The ways to be on a channel. Each begins by itself and tells whoever listens: `opened` with how it goes on from the cursor that it
// was given, `message` with its cursor, task and sender, `gap`, `refused` for a message that was not published, `failed` for any other
// error, and `ended` once. Tokens stay out of addresses.

const POLL_WAIT = '25s';
// How long a request waits for replies, from the click. One that has used that up in the queue still gets the minimum.
const [REPLY_MS_MIN, REPLY_MS_MAX] = [2000, 20000];
// A plain WebSocket gets the server's refusals among its messages.
const REFUSAL = /^(!warning \{|\n?\{"type":"error","code":"[a-z-]+","message":)/;

class SocketWay {
  constructor({ channel, credentials, cursor, query, envelope }, hears) {
    // With its cursors first, so that it is the one which the node confirms.
    const protocols = [...channel.history ? ['wrs.cursor'] : [], ...protocolsOf(credentials)];
    if (cursor) query.set('since', cursor);
    const socket = new WebSocket(`${service.ws}/${pathOf(channel.id)}/connect${query.size ? `?${query}` : ''}`, protocols);
    socket.binaryType = 'arraybuffer';
    // Another client's message can look exactly like a refusal, unless it has a cursor or an envelope.
    const seesRefusals = channel.history || envelope || !channel.may.includes('receive');
    let open = false;
    const opened = (how) => { open = true; hears.opened(how); };
    socket.onopen = () => { if (socket.protocol !== 'wrs.cursor') opened({}); };
    socket.onmessage = ({ data }) => {
      const bytes = typeof data === 'string' ? undefined : new Uint8Array(data);
      if (!bytes && seesRefusals && data !== this.sent && REFUSAL.test(data)) return hears.refused(data.slice(data.indexOf('{')));
      if (socket.protocol !== 'wrs.cursor') return hears.message(bytes ?? data);
      if (!bytes && data[0] === '!') {
        const note = JSON.parse(data.slice(data.indexOf(' ')));
        return data.startsWith('!open') ? opened(note) : data.startsWith('!gap') && hears.gap(note);
      }
      const end = (bytes ?? data).indexOf(bytes ? 10 : '\n');
      const place = bytes ? new TextDecoder().decode(bytes.subarray(0, end)) : data.slice(0, end);
      hears.message(bytes ? bytes.subarray(end + 1) : data.slice(end + 1), place);
    };
    socket.onclose = async ({ code, reason }) => hears.ended(open ? { code, reason } : { refused: await whyRefused(channel.id, credentials, query) });
    this.socket = socket;
  }

  send(data) { this.socket.send(this.sent = data); }

  close() { this.socket.close(1000); }
}

// The content of a message object.
const contentOf = ({ type, data }) => type === 'binary' ? Uint8Array.from(atob(data), (letter) => letter.charCodeAt(0)) : data;

// A request without the `origin` that the server adds.
const requestKey = (text) => JSON.stringify({ ...envelope(text), origin: undefined });

// A WebSocket on /connect with one subscription. Unlike that of a single channel, it receives the sender of each message, and its
// refusals differ from messages.
class MultiplexWay {
  constructor({ channel, credentials, cursor, query }, hears) {
    const socket = new WebSocket(`${service.ws}/connect`, protocolsOf(credentials));
    let open = false;
    const end = (how) => {
      hears.ended(how);
      this.close();
    };
    const options = Object.fromEntries([...query].map(([name, value]) => [name, value === 'true']));
    socket.onopen = () => socket.send(JSON.stringify({ op: 'subscribe', channel: channel.id, since: cursor, ...options }));
    socket.onmessage = ({ data }) => {
      const frame = JSON.parse(data);
      if (!frame.event) {
        hears.message(contentOf(frame), frame.cursor ?? undefined, undefined, frame);
      } else if (frame.event === 'open') {
        open = true;
        hears.opened(frame);
      } else if (frame.event === 'gap') {
        hears.gap(frame);
      } else if (frame.event === 'unsubscribed') {
        end({ code: frame.code, reason: '' });
      } else if (frame.event === 'error') {
        const why = `${frame.status}: ${frame.message}`;
        if (open) hears.refused(why);
        else end({ refused: why });
      }
    };
    this.isClosed = false;
    socket.onclose = async ({ code, reason }) => {
      if (!this.isClosed) hears.ended(open ? { code, reason } : { refused: await whyRefused(channel.id, credentials, query) });
    };
    Object.assign(this, { socket, channel });
  }

  send(data) {
    const content = typeof data === 'string' ? { data } : { type: 'binary', data: btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join('')) };
    this.socket.send(JSON.stringify({ op: 'publish', channel: this.channel.id, ...content }));
  }

  close() {
    this.isClosed = true;
    this.socket.close(1000);
  }
}

// A browser has six connections for plain requests to one node. Each client that listens over HTTP holds one. The requests of all
// clients take turns on one more, so that the last is always free for their replies.
const REQUEST_WAYS_MAX = 4;
let requestsInTurn = Promise.resolve();

// A client that only publishes over HTTP. The subclasses also listen.
class RequestWay {
  constructor(at, hears) {
    Object.assign(this, { at, hears, stop: new AbortController(), sent: Promise.resolve() });
    this.listen().catch((error) => {
      if (!this.stop.signal.aborted) hears.ended(error.status ? { refused: error.message } : { code: 1006, reason: '' });
    });
  }

  async listen() {
    await this.state();
    this.hears.opened({});
  }

  state() { return readChannel(this.at.channel.id, this.at.credentials); }

  async ask(path, init = {}) {
    const { channel, credentials } = this.at;
    const headers = { ...headersOf(credentials), ...init.headers };
    const response = await fetch(`${pathOf(channel.id)}/${path}`, { cache: 'no-store', signal: this.stop.signal, ...init, headers });
    if (response.ok) return response;
    const why = await response.json().catch(() => ({}));
    throw Object.assign(new Error(`${response.status}: ${why.detail ?? response.statusText}`), { status: response.status });
  }

  // Messages go one after the other, so that they keep their order.
  send(data) {
    // After a timeout or a lost connection, the message may have been published.
    const failed = ({ status, message }) => this.hears[status === 503 || (status >= 400 && status < 500) ? 'refused' : 'failed'](message);
    const isText = typeof data === 'string';
    if (this.at.envelope && isText && envelope(data)?.type === 'request') {
      const deadline = Date.now() + REPLY_MS_MAX;
      const timer = setTimeout(this.hears.queued, REPLY_MS_MIN);
      requestsInTurn = requestsInTurn.then(() => { clearTimeout(timer); return this.request(data, deadline); }).catch(failed);
      return;
    }
    const headers = { 'Content-Type': isText ? 'text/plain' : 'application/octet-stream' };
    this.sent = this.sent.then(() => this.ask('messages', { method: 'POST', body: data, headers })).catch(failed);
  }

  async request(body, deadline) {
    this.stop.signal.throwIfAborted();
    // The server counts this client's own stream, and does not count a client that is between two polls. Replies arrive together, so
    // a client without auto-reply is not awaited.
    const replies = this.at.asksAll ? Math.max(1, Math.max((await this.state()).clients - 1, this.at.others()) - this.at.silent()) : 1;
    if (replies > 1) this.hears.waits(replies);
    if (this.at.asksAll) this.asked.add(requestKey(body));
    const wait = Math.max(REPLY_MS_MIN, deadline - Date.now());
    const text = await (await this.ask(`requests?wait=${wait}ms&replies=${replies}`, { method: 'POST', body })).text();
    for (const reply of replies > 1 ? text.split('\n').filter(Boolean) : [text]) this.hears.message(reply);
  }

  // The server cannot know that a POST and a stream belong to one client, so it also sends these requests to their sender.
  asked = new Set();

  // A message as every plain way shows it.
  tell(message) {
    const { cursor, lease, attempt, data } = message;
    if (this.asked.size && this.asked.delete(requestKey(data))) return;
    this.hears.message(contentOf(message), cursor ?? undefined, lease && { lease, attempt }, message);
  }

  close() { this.stop.abort(); }
}

// Server-Sent Events. A page of yours would use EventSource, which cannot keep the token out of the address.
class EventsWay extends RequestWay {
  async listen() {
    const response = await this.ask(`events?format=json${this.at.cursor ? `&since=${this.at.cursor}` : ''}`);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = '';
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return this.hears.ended({ code: 1006, reason: '' });
      const events = (text + value).split('\n\n');
      text = events.pop();
      for (const event of events) {
        const { event: name, id, data } = Object.fromEntries(event.split('\n').map((line) => {
          const colon = line.indexOf(':');
          return [line.slice(0, colon), line.slice(colon + 2)];
        }));
        if (name === 'wrs.json') this.tell(JSON.parse(data));
        if (name === 'wrs.open') this.hears.opened({ cursor: id, ...JSON.parse(data) });
        if (name === 'wrs.gap') this.hears.gap({ cursor: id, ...JSON.parse(data) });
        if (name === 'wrs.close') return this.hears.ended({ ...JSON.parse(data), reason: '' });
      }
    }
  }
}

// Long polling: each request is answered as soon as there is a message. Without a history it takes one message, as a client would.
class PollsWay extends RequestWay {
  async listen() {
    let since = this.at.cursor ?? 'now';
    // The first answer comes at once and says where reading begins.
    let wait = this.at.channel.history ? '' : `&wait=${POLL_WAIT}`;
    if (wait) await Promise.resolve().then(() => this.hears.opened({}));
    const poll = async () => (await this.ask(`messages?since=${since}${wait}`)).json();
    for (let next = poll(); ;) {
      const page = await next;
      if (!wait) this.hears.opened(page);
      else if (page.resume === 'gap') this.hears.gap(page);
      since = page.cursor ?? since;
      wait = `&wait=${POLL_WAIT}`;
      // The next poll starts before any reply, which may cause the next request.
      next = poll();
      page.data.forEach((message) => this.tell(message));
    }
  }
}

// A client of a work queue. A worker's WebSocket takes only commands, so tasks are added by POST.
class QueueWay extends RequestWay {
  async listen() {
    if (!this.at.query.has('pull')) this.at.query.set('confirm', 'true');
    const message = (text) => {
      const frame = JSON.parse(text);
      if (frame.lease) this.tell(frame);
      else if (frame.type === 'error') this.hears.failed(frame.message);
    };
    this.socket = new SocketWay(this.at, { ...this.hears, message });
  }

  // `command` is `ack` or `nack`.
  settle(command, { lease }) { this.socket.send(JSON.stringify({ [command]: lease })); }

  close() {
    super.close();
    this.socket?.close();
  }
}

const WAYS = { socket: SocketWay, events: EventsWay, polls: PollsWay };
const SHOWN_WAYS = Object.keys(WAYS);

// The class of a client's connection. Only named channels have users to show, and quotas whose refusals must not be taken for messages.
function wayOf({ pattern, name, may }, transport, listens) {
  const { tasks, envelope } = PATTERNS[pattern] ?? {};
  // A WebSocket that accepts no work can only publish.
  if (!listens && (transport !== 'socket' || !may.includes('send'))) return RequestWay;
  if (tasks) return QueueWay;
  return transport === 'socket' && name && !envelope && may.includes('receive') ? MultiplexWay : WAYS[transport];
}

// How a client goes on from where it was.
function howItResumes({ resume, lost }) {
  if (resume === 'exact') return 'resumed with no messages missed';
  if (resume === 'gap') return lost === null ? 'the history was reset: messages may be missing' : `${lost} ${lost === 1 ? 'message is' : 'messages are'} missing`;
  return '';
}
