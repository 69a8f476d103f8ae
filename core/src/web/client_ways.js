// The ways to be on a channel. Each begins by itself and tells whoever listens: `opened` with how it goes on from the cursor that it
// was given, `message` with its cursor, task and sender, `gap`, `failed` for what could not be sent, and `ended` once. Tokens stay out of addresses.

const POLL_WAIT = '25s';
const ASK_WAIT = '20s';

class SocketWay {
  constructor({ channel, credentials, cursor, query }, hears) {
    // With its cursors first, so that it is the one which the node confirms.
    const protocols = [...channel.history ? ['wrs.cursor'] : [], ...protocolsOf(credentials)];
    if (cursor) query.set('since', cursor);
    const socket = new WebSocket(`${service.ws}/${pathOf(channel.id)}/connect${query.size ? `?${query}` : ''}`, protocols);
    socket.binaryType = 'arraybuffer';
    let open = false;
    const opened = (how) => { open = true; hears.opened(how); };
    socket.onopen = () => { if (socket.protocol !== 'wrs.cursor') opened({}); };
    socket.onmessage = ({ data }) => {
      const bytes = typeof data === 'string' ? undefined : new Uint8Array(data);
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

  send(data) { this.socket.send(data); }

  close() { this.socket.close(1000); }
}

// The content of a message object.
const contentOf = ({ type, data }) => type === 'binary' ? Uint8Array.from(atob(data), (letter) => letter.charCodeAt(0)) : data;

// A WebSocket on /connect with one subscription. Unlike that of a single channel, it receives the sender of each message.
class MultiplexWay {
  constructor({ channel, credentials, cursor, query }, hears) {
    const socket = new WebSocket(`${service.ws}/connect`, protocolsOf(credentials));
    let open = false;
    const end = (how) => {
      hears.ended(how);
      this.close();
    };
    socket.onopen = () => socket.send(JSON.stringify({ op: 'subscribe', channel: channel.id, since: cursor, echo: !query.has('echo') }));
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
        if (open) hears.failed(why);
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

// What both ways of plain requests have in common: how they send, and how they end.
class RequestWay {
  constructor(at, hears) {
    Object.assign(this, { at, hears, stop: new AbortController(), sent: Promise.resolve() });
    this.listen().catch((error) => {
      if (!this.stop.signal.aborted) hears.ended(error.status ? { refused: error.message } : { code: 1006, reason: '' });
    });
  }

  async ask(path, init = {}) {
    const { channel, credentials } = this.at;
    const headers = { ...headersOf(credentials), ...init.headers };
    const response = await fetch(`${pathOf(channel.id)}/${path}`, { cache: 'no-store', signal: this.stop.signal, ...init, headers });
    if (response.ok) return response;
    const why = await response.json().catch(() => ({}));
    throw Object.assign(new Error(`${response.status}: ${why.detail ?? response.statusText}`), { status: response.status });
  }

  // Messages go one after the other, so that they keep their order. A question goes at once, and its answer comes as a message.
  send(data) {
    const failed = (error) => { if (!this.stop.signal.aborted) this.hears.failed(error.message); };
    const isText = typeof data === 'string';
    if (this.at.envelope && isText && envelope(data)?.type === 'request') {
      const asked = this.ask(`requests?wait=${ASK_WAIT}`, { method: 'POST', body: data });
      asked.then((response) => response.text()).then((reply) => this.hears.message(reply)).catch(failed);
      return;
    }
    const headers = { 'Content-Type': isText ? 'text/plain' : 'application/octet-stream' };
    this.sent = this.sent.then(() => this.ask('messages', { method: 'POST', body: data, headers })).catch(failed);
  }

  // A message as every plain way shows it.
  tell(message) {
    const { cursor, lease, attempt } = message;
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
    for (;;) {
      const page = await (await this.ask(`messages?since=${since}${wait}`)).json();
      if (!wait) this.hears.opened(page);
      else if (page.resume === 'gap') this.hears.gap(page);
      page.data.forEach((message) => this.tell(message));
      since = page.cursor ?? since;
      wait = `&wait=${POLL_WAIT}`;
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

// The class of a client's connection. Users exist only on named channels, and only a subscriber can be told who has published.
function wayOf({ pattern, name, may }, transport) {
  if (PATTERNS[pattern]?.tasks) return QueueWay;
  return transport === 'socket' && pattern === 'pub-sub' && name && may.includes('receive') ? MultiplexWay : WAYS[transport];
}

// A browser has six connections for plain requests to one node: each of these clients holds one, and some have to be left for sending.
const REQUEST_WAYS_MAX = 4;

// How a client goes on from where it was.
function howItResumes({ resume, lost }) {
  if (resume === 'exact') return 'resumed with no messages missed';
  if (resume === 'gap') return lost === null ? 'the history was reset: messages may be missing' : `${lost} ${lost === 1 ? 'message is' : 'messages are'} missing`;
  return '';
}
