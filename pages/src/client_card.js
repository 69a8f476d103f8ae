// One client: a connection and the card that shows it.

const LOG_LINES_MAX = 500;
const AWAITED_MAX = 1000;
const TRIPS_MAX = 200;
// How long a plain request may take to be answered until that is worth a word.
const OPEN_MS = 4000;
// Distinguishes this page's requests from those of another tab.
const PAGE_ID = Math.random().toString(36).slice(2, 6);

class Card {
  constructor(channel, letter, hue, settings) {
    this.channel = channel;
    this.kind = PATTERNS[channel.pattern] ?? PATTERNS['pub-sub'];
    this.letter = letter;
    this.settings = settings;
    this.element = document.getElementById('card').content.cloneNode(true).firstElementChild;
    this.element.classList.add(`hue-${hue}`);
    this.part = (name) => this.element.querySelector(`.${name}`);
    this.list = this.element.querySelector('.log ol');
    this.pending = [];
    this.requests = this.burst = 0;
    this.reset();
    this.label();
    this.listen();
    this.show('idle', 'not connected');
  }

  reset() {
    this.sent = this.refused = this.received = this.counted = this.sentBytes = this.receivedBytes = 0;
    this.awaited = [];
    this.trips = [];
    this.pending.length = 0;
    this.list.replaceChildren();
    this.changed();
  }

  // Names every control after the client, for whoever hears the page instead of seeing it.
  label() {
    const name = `Client ${this.letter}`;
    this.element.querySelector('h3').textContent = name;
    this.element.setAttribute('aria-label', name);
    this.part('remove').setAttribute('aria-label', `Remove client ${this.letter}`);
    this.part('log').setAttribute('aria-label', `Message log of client ${this.letter}`);
    for (const field of ['kind', 'body', 'file']) {
      const id = `${field}-${this.letter}`;
      this.part(field).id = id;
      this.part(`${field}-label`).htmlFor = id;
    }
    // Nobody but the sender hears an echo, and polling needs a history or a queue to stand in.
    this.part('for-way').hidden = this.kind.to === 'sender' || this.kind.tasks;
    if (this.kind.to === 'everyone' && !this.channel.history) this.part('by').querySelector('[value=polls]').remove();
    this.part('for-auto').hidden = !this.kind.envelope && !this.kind.tasks;
    this.part('for-auto').classList.toggle('for-reply', this.kind.envelope);
    if (this.kind.tasks) this.part('for-auto').lastElementChild.textContent = 'Auto-ack';
    if (!this.kind.envelope) this.part('kind').querySelector('[value=request]').remove();
    this.part('body').value = `hello from ${this.letter}`;
  }

  listen() {
    this.part('toggle').onclick = () => this.line ? this.disconnect() : this.connect();
    this.part('remove').onclick = () => this.settings.remove(this);
    this.part('kind').onchange = () => this.chooseKind();
    this.part('composer').onsubmit = (event) => { event.preventDefault(); this.sendComposed(1); };
    this.part('ten').onclick = () => this.sendComposed(10);
    this.part('body').onkeydown = (event) => {
      if (event.key === 'Enter' && !event.shiftKey && !event.isComposing) { event.preventDefault(); this.sendComposed(1); }
    };
    // What a client asks for counts at the handshake, so that a change means a new one.
    for (const option of ['echo', 'pull', 'by']) this.part(option).onchange = () => { this.chooseWay(); this.reconnect(); };
    this.chooseKind();
    this.chooseWay();
  }

  get way() { return this.part('by').value; }

  get listens() { return this.kind.to !== 'next' || this.part('pull').checked; }

  // The server cannot know that a POST and a subscription belong to one client, so this one would get a share of its own work.
  get isHttpWorker() { return this.kind.to === 'next' && this.holdsConnection; }

  get canCompose() { return this.element.dataset.state === 'open' && !this.isHttpWorker; }

  get holdsConnection() { return this.way !== 'socket' && this.listens; }

  // An HTTP publisher is not a client, so its own stream always gets the echo.
  chooseWay() {
    this.part('for-echo').hidden = this.way !== 'socket' || this.kind.to !== 'everyone';
    // A worker that cannot reply would only make its share of the requests time out.
    this.part('for-pull').hidden = this.kind.to !== 'next' || (this.kind.envelope && !this.channel.may.includes('send'));
    this.part('worker-hint').hidden = !this.isHttpWorker;
  }

  reconnect() {
    if (!this.line) return;
    this.disconnect();
    this.connect();
  }

  chooseKind() {
    const kind = this.part('kind').value;
    this.part('body').hidden = kind === 'file';
    this.part('file').hidden = kind !== 'file';
    this.part('body').placeholder = kind === 'hex' ? '00 ff 7e' : '';
    this.part('send').textContent = kind === 'request' ? 'Send request' : 'Send';
  }

  show(state, words) {
    this.element.dataset.state = state;
    const status = this.part('status');
    if (status.textContent !== words) status.textContent = words;
    this.part('toggle').textContent = this.line ? 'Disconnect' : 'Connect';
    this.part('send').disabled = this.part('ten').disabled = !this.canCompose;
  }

  // Where it was on the channel before, it goes on from there.
  connect() {
    if (this.line) return;
    if (this.holdsConnection && !this.settings.hasRoom()) {
      this.show('bad', 'too many HTTP clients');
      this.note('bad', `Browsers limit HTTP connections per host. Disconnect one of the ${REQUEST_WAYS_MAX} clients that use HTTP, or choose WebSocket.`);
      return;
    }
    const query = new URLSearchParams();
    if (!this.part('for-echo').hidden && !this.part('echo').checked) query.set('echo', 'false');
    if (!this.listens) query.set('pull', 'false');
    let options = query.size ? `?${query}` : '';
    if (this.way === 'polls' && !this.channel.history) options = 'misses what is sent between two polls';
    if (this.way !== 'socket' && !this.listens) options = 'only publishes, by POST';
    if (!this.listens && !this.channel.may.includes('send')) options = 'takes no work';
    const at = {
      channel: this.channel, credentials: this.settings.credentials(), cursor: this.cursor, query,
      envelope: this.kind.envelope, asksAll: this.kind.to === 'others', others: () => this.settings.connected() - 1, silent: this.settings.silent,
    };
    let line;
    // What a line says that was left is not heard.
    const heard = (listen) => (...told) => { if (line && this.line === line) listen(...told); };
    const hears = {
      opened: heard((how) => this.opened(how, options)),
      message: heard((...message) => this.take(...message)),
      gap: heard((gap) => this.note('bad', howItResumes({ resume: 'gap', ...gap }))),
      waits: heard((replies) => this.note('info', `waiting for ${replies} replies, which arrive together`)),
      queued: heard(() => this.note('info', 'this request waits until an earlier one has its reply')),
      refused: heard((words) => { this.refused += 1; this.note('bad', words); }),
      failed: heard((words) => this.note('bad', words)),
      ended: heard((end) => this.ended(end)),
    };
    try {
      line = new (wayOf(this.channel, this.way, this.listens))(at, hears);
    } catch {
      queueMicrotask(() => this.ended({ refused: 'A token contains characters that are not allowed in a WebSocket subprotocol.' }));
      return;
    }
    this.line = line;
    this.rests = false;
    this.show('wait', 'connecting');
    if (this.way === 'socket') return;
    setTimeout(() => {
      if (this.line === line && this.element.dataset.state === 'wait') this.note('bad', 'No response yet. Other tabs may be using all of the browser\'s connections to this node.');
    }, OPEN_MS);
  }

  opened(how, options) {
    this.cursor = how.cursor ?? this.cursor;
    this.show('open', 'connected');
    this.note(how.resume === 'gap' ? 'bad' : 'info', ['connected', options, howItResumes(how)].filter(Boolean).join(' · '));
    this.onFirstOutcome?.();
    this.settings.changed();
  }

  disconnect(why = 'disconnected by this page') {
    const { line } = this;
    if (!line) return;
    this.line = undefined;
    line.close();
    this.awaited.length = 0;
    this.show('idle', 'not connected');
    this.note('info', why);
    this.settings.changed();
  }

  ended({ refused, code, reason }) {
    this.line = undefined;
    this.awaited.length = 0;
    if (refused) {
      this.show('bad', 'refused');
      this.note('bad', `refused: ${refused}`);
      this.onFirstOutcome?.(refused);
      return;
    }
    // The server has refused the first message of the last burst, and has not read the others.
    if (code === 1009) this.refused += this.burst;
    const meaning = CLOSE_CODES[code] ?? 'application-defined code';
    this.show(code === 1000 ? 'idle' : 'bad', `closed ${code}: ${meaning}`);
    this.note(code === 1000 ? 'info' : 'bad', `closed ${code}: ${meaning}${reason ? ` (“${reason}”)` : ''}`);
    this.settings.changed();
  }

  async sendComposed(times) {
    if (!this.canCompose) return;
    const kind = this.part('kind').value;
    const body = this.part('body').value;
    try {
      let binary;
      if (kind === 'hex') binary = parseHex(body);
      if (kind === 'file') {
        const file = this.part('file').files[0];
        if (!file) throw new Error('Choose a file first.');
        binary = new Uint8Array(await file.arrayBuffer());
      }
      this.burst = times;
      for (let n = 1; n <= times; n += 1) {
        const text = times > 1 ? `${body} ${n}` : body;
        if (binary) this.send(binary);
        else if (kind === 'request') this.request(text);
        else this.send(text);
      }
    } catch (error) {
      this.note('bad', error.message);
    }
  }

  request(body) {
    this.requests += 1;
    const id = `${this.letter}${this.requests}-${PAGE_ID}`;
    this.send(JSON.stringify({ type: 'request', id, body }), id);
  }

  reply(request) {
    this.send(JSON.stringify({ type: 'reply', origin: request.origin, id: request.id, body: `from ${this.letter}: ${shorten(String(request.body ?? ''))}` }));
  }

  // `command` is `ack` or `nack`. Returns whether it was sent.
  settle(command, task) {
    if (this.element.dataset.state !== 'open') return false;
    this.line.settle(command, task);
    this.note('info', `sent ${command}`);
    return true;
  }

  // `id` is set on a request: its reply is known by it. Where a message comes back to its sender, it is known by what it says.
  send(data, id) {
    if (this.element.dataset.state !== 'open') return;
    this.line.send(data);
    const bytes = typeof data === 'string' ? bytesOf(data).length : data.length;
    this.sent += 1;
    this.sentBytes += bytes;
    if (id || this.comesBack()) {
      this.awaited.push({ key: id ?? keyOf(data), at: performance.now() });
      if (this.awaited.length > AWAITED_MAX) this.awaited.shift();
    }
    this.log('out', data, bytes);
    this.changed();
  }

  comesBack() {
    return this.kind.to === 'sender' || (this.kind.to === 'everyone' && (this.way !== 'socket' || this.part('echo').checked));
  }

  take(data, cursor, task, { user, name } = {}) {
    const now = performance.now();
    if (!task) this.cursor = cursor ?? this.cursor;
    const text = typeof data === 'string' ? data : undefined;
    const bytes = text === undefined ? data.length : bytesOf(text).length;
    const json = this.kind.envelope && text !== undefined ? envelope(text) : undefined;
    this.received += 1;
    this.receivedBytes += bytes;
    if (!this.kind.envelope || json?.type === 'request') this.counted += 1;
    const trip = this.tripOf(json ? json.type === 'reply' && json.id : keyOf(data), now);
    const responses = Object.entries(this.responsesTo(json, task));
    const isAutomatic = this.part('auto').checked;
    this.log('in', data, bytes, { trip, cursor, user, name, attempt: task?.attempt, responses: isAutomatic ? [] : responses });
    if (isAutomatic) responses[0]?.[1]();
    this.changed();
  }

  // The possible responses to a message, by label. The first is the automatic one. Each returns false if it could not be sent.
  responsesTo(json, task) {
    if (task) return { Ack: () => this.settle('ack', task), Nack: () => this.settle('nack', task) };
    return json?.type === 'request' && this.channel.may.includes('send') ? { Reply: () => this.reply(json) } : {};
  }

  tripOf(key, now) {
    const at = this.awaited.findIndex((sent) => sent.key === key);
    if (at < 0) return undefined;
    const trip = now - this.awaited[at].at;
    // A request to many is answered by many, and each answer has its time.
    if (this.kind.to !== 'others') this.awaited.splice(at, 1);
    this.trips.push(trip);
    if (this.trips.length > TRIPS_MAX) this.trips.shift();
    return trip;
  }

  log(way, data, bytes, more = {}) {
    const isText = typeof data === 'string';
    this.queue({ way, kind: isText ? 'text' : 'binary', bytes, ...more, words: isText ? shorten(data) : showHex(data) });
  }

  note(way, words) {
    this.queue({ way, words });
  }

  queue(line) {
    line.at = new Date();
    this.pending.push(line);
    if (this.pending.length > LOG_LINES_MAX) this.pending.shift();
    this.changed();
  }

  changed() {
    this.settings.draw(this);
  }

  // Called once a frame at most, however many messages came in.
  draw() {
    this.part('sent').textContent = `${Math.max(0, this.sent - this.refused)} · ${this.refused ? `${this.refused} refused` : size(this.sentBytes)}`;
    this.part('received').textContent = `${this.received} · ${size(this.receivedBytes)}`;
    this.part('trip').textContent = this.trips.length ? `${millis(this.trips.at(-1))}, median ${millis(median(this.trips))}` : '–';
    if (!this.pending.length) return;
    const log = this.part('log');
    const follows = log.scrollHeight - log.scrollTop - log.clientHeight < 40;
    this.list.append(...this.pending.splice(0).map((line) => this.entry(line)));
    while (this.list.childElementCount > LOG_LINES_MAX) this.list.firstElementChild.remove();
    if (follows) log.scrollTop = log.scrollHeight;
  }

  // What came from outside becomes text nodes, never markup.
  entry({ way, kind, bytes, trip, cursor, user, name, attempt, responses = [], words, at }) {
    const item = document.createElement('li');
    item.className = way;
    const add = (className, text, tag = 'span') => {
      const part = document.createElement(tag);
      part.className = className;
      part.textContent = text;
      item.append(part, ' ');
    };
    add('time', at.toLocaleTimeString('en-GB') + '.' + String(at.getMilliseconds()).padStart(3, '0'));
    if (kind) {
      add('way', way === 'out' ? '↑ sent' : user ? '↓ from' : '↓ received');
      if (user) add('user', user, 'bdi');
      if (name) add('event', name);
      add('meta', [kind, size(bytes), cursor && `no. ${cursor.split('-').at(-1)}`, attempt && `attempt ${attempt}`].filter(Boolean).join(' · '));
    }
    if (trip !== undefined) add('meta trip-time', millis(trip));
    add('words', words);
    for (const [label, respond] of responses) {
      const button = document.createElement('button');
      button.type = 'button';
      button.textContent = label;
      button.onclick = () => {
        if (respond() === false) return;
        for (const other of item.querySelectorAll('button')) other.disabled = true;
      };
      item.append(button);
    }
    return item;
  }
}

const keyOf = (data) => typeof data === 'string' ? `t${data}` : `b${data.length}:${showHex(data)}`;

function median(values) {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.floor(sorted.length / 2)];
}

