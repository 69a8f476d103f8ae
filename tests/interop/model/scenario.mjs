// Performs the steps of one plan, heals all faults, and has the result checked.
//
// No check depends on timing. A step that waits gives up after a while, which only makes the run a different one.

import { checkLiveness, checkSafety } from './checks.mjs';
import { FULL_SPEED, currentSpeed, realNow, setSpeed, sleep, waitUntil } from './clock.mjs';
import { Ledger } from './ledger.mjs';
import { Line } from './line.mjs';
import { NodeBackend } from './node_backend.mjs';
import { JoinedPage, Page } from './page.mjs';
import { API_TOKEN } from './servers.mjs';
import { Table } from './table.mjs';

const STEP_MS_MAX = 3000;
const AWAIT_JOBS_ROUNDS_MAX = 10;
const TEARDOWN_MS_MAX = 30_000;
const QUEUE_POLL_MS = 50;
const CHECK_POLL_MS = 25;
// While healing takes longer, the clients' clock slows down, so that a busy machine cannot make every request time out.
const SPEED_HALF_LIFE_MS = 3000;
// At full speed, this is just above the server's shortest lease.
const LEASE_SECONDS = 60;
const OWN_KEY = 'own-key';

let lastRun = 0;

/** The channels of one run, which no other run on the server uses. */
function namesOf(store) {
  const run = `r${++lastRun}`;
  const namespaces = { long: `${store}-long`, short: `${store}-short`, plain: 'plain' };
  const name = (size, suffix) => `${namespaces[size]}:${run}:${suffix}`;
  return {
    room: name('long', 'room'),
    // This one is flooded to exhaust the records.
    log: name('long', 'log'),
    short: name('short', 'room'),
    queue: `jobs:${run}`,
    stream: (id) => name(...id.split('-')),
    table: (size) => name(size, 'table'),
    inbox: (user) => `${namespaces.long}:${run}-user${user}`,
    patterns: Object.keys(namespaces).map((size) => name(size, '*')),
  };
}

export class Scenario {
  #world;
  #plan;
  #names;
  #lines = new Map();
  /** The clients, by the name of their line. */
  #clients = new Map();
  #tables = new Map();
  /** The calls that have not ended, each with the name of its line. */
  #pending = new Map();
  #workers = [];
  /** The channels that the ledger reads. */
  #channels = new Set();
  #serverEvent = Promise.resolve();
  #lastTick = 0;
  #isChangingUser = false;
  #healingSince = null;
  #hasEnded = false;
  /** What the checks look at. */
  #record;

  /** @param {{ servers: import('./servers.mjs').Servers, clients: object, python: object, note: Function, warnings: string[], tamper?: Function }} world */
  constructor(world, plan) {
    this.#world = world;
    this.#plan = plan;
    this.#names = namesOf(plan.store);
    this.#record = {
      names: this.#names,
      ledger: new Ledger(world.servers),
      publishes: [],
      writes: [],
      jobs: [],
      jobRuns: [],
      workers: this.#workers,
      workerErrors: [],
      warnings: world.warnings,
      stoppedStreams: new Set(),
      streams: new Set(),
      isQueueDrained: false,
      page: null,
      joined: null,
    };
  }

  /** Returns the violations, and the record of the run. A run that has not settled after `healMsMax` is a violation. */
  async run(healMsMax) {
    this.#world.clients.preferTransport(0);
    try {
      for (const step of this.#plan.steps) {
        await this.#serverEvent;
        await this.#perform(step);
      }
      const unsettled = await this.#heal(healMsMax);
      await this.#record.ledger.read([...this.#channels]);
      const violations = checkSafety(this.#record);
      return { violations: violations.length ? violations : unsettled, record: this.#record };
    } finally {
      await this.#tearDown();
    }
  }

  async #perform(step) {
    this.#world.note('step', JSON.stringify(step));
    await this.#steps[step.do](step);
  }

  #steps = {
    sleep: ({ seconds }) => sleep(seconds),
    sync: () => waitUntil(() => this.#isQuiet(), STEP_MS_MAX),

    fault: async (fault) => (await this.#line(fault.on)).arm(fault),
    cut: async ({ on }) => (await this.#line(on)).cut(),
    offline: async ({ on }) => (await this.#line(on)).goDown('offline'),
    online: async ({ on }) => (await this.#line(on)).comeUp('offline'),
    kill: async ({ on }) => (await this.#line(on)).kill(),

    checkpoint: () => this.#onServer(() => this.#world.servers.checkpoint()),
    restart: () => this.#onServer(() => this.#restart('SIGKILL')),
    drain: () => this.#onServer(() => this.#restart('SIGTERM')),
    rollback: () => this.#onServer(async () => {
      await this.#record.ledger.readBeforeLoss([...this.#channels]);
      await this.#world.servers.rollBack();
    }),
    exhaust: () => this.#onServer(async () => {
      // Permitted by docs/spec/clients.md#numbered-keys: a first attempt is stored again if it arrives after its retry was evicted.
      await Promise.all([...this.#lines.values()].map((line) => line.deliverLate()));
      await this.#world.servers.exhaustRecords(this.#names.log);
    }),

    publish: async ({ by, channel, count }) => {
      await this.#client(by);
      // What is published between two users belongs to the second.
      if (by === 'page') await waitUntil(() => !this.#isChangingUser, Infinity);
      for (let index = 0; index < count; index += 1) this.#publish(by, this.#names[channel]);
    },
    'publish-with-key': async ({ by }) => {
      await this.#client(by);
      this.#publish(by, this.#names.log, { data: OWN_KEY, key: OWN_KEY });
    },

    view: async ({ view, channel, since, keep }) => {
      const page = await this.#client('page');
      page.addChannelView(view, { channel: this.#use(this.#names[channel]), since, keep });
    },
    'view-inbox': async ({ view }) => {
      const page = await this.#client('page');
      await this.#client('node');
      // Until the client has the user's token, it would be refused.
      if (!await waitUntil(() => page.isConnectedAsUser, STEP_MS_MAX)) return;
      const channel = this.#use(this.#names.inbox(page.user));
      this.#publish('node', channel);
      page.addChannelView(view, { channel, since: 'all', keep: 200, owner: page.user });
    },
    'await-disconnect': () => waitUntil(() => !this.#record.page?.isOpen || !this.#lines.get('page').isOffline, STEP_MS_MAX),
    pause: ({ view }) => this.#record.page?.pause(view),
    resume: ({ view }) => this.#record.page?.resume(view),
    refresh: () => this.#record.page?.refresh(),
    'log-in': (step) => this.#logIn(step),

    read: async ({ view, stream }) => (await this.#client('page')).addStreamView(view, this.#useStream(stream)),
    write: async ({ by, stream, run, parts, fails, lastAttempt }) => {
      const backend = await this.#client(run, by);
      const call = { channel: this.#useStream(stream), run, parts, fails, lastAttempt };
      const write = { ...call, line: this.#lines.get(run), result: null };
      this.#record.writes.push(write);
      this.#track(run, backend.write(call).then((result) => { write.result = result; }));
    },
    stop: async ({ stream }) => {
      const channel = this.#useStream(stream);
      this.#record.stoppedStreams.add(channel);
      await this.#onServer(() => this.#world.servers.request('POST', `/channels/${channel}/close`));
    },

    job: async ({ by, job, stream, parts, failures }) => {
      const backend = await this.#client(by);
      const task = { id: job, channel: this.#useStream(stream), parts, failures };
      const added = { ...task, result: null };
      this.#record.jobs.push(added);
      this.#track(by, backend.publish({ channel: this.#names.queue, data: JSON.stringify(task) }).then((result) => { added.result = result; }));
    },
    work: ({ by, worker }) => this.#startWorker(worker, by),
    'await-jobs': async () => {
      const isOver = async () => !this.#workers.some(({ line }) => !line.isKilled) || (this.#isQuiet() && !(await this.#countTasks()).active);
      // On a busy machine, the faults of a backlog would be healed before the worker has met them. So the step lasts while jobs end.
      for (let round = 0, runs = -1; round < AWAIT_JOBS_ROUNDS_MAX && this.#record.jobRuns.length > runs; round += 1) {
        runs = this.#record.jobRuns.length;
        if (await waitUntil(isOver, STEP_MS_MAX, QUEUE_POLL_MS)) return;
      }
    },
    'await-run': ({ job }) => waitUntil(() => this.#record.jobRuns.some((run) => run.job === job), STEP_MS_MAX),
    'retry-dead-letters': () => this.#retryDeadLetters(),

    commit: async ({ table, count }) => {
      const rows = await this.#table(table);
      for (let index = 0; index < count; index += 1) rows.commit();
    },
    live: async ({ view, table, ...options }) => (await this.#client('page')).addLiveView(view, await this.#table(table), options),
  };

  #tick = () => ++this.#lastTick;

  #use(channel) {
    this.#channels.add(channel);
    return channel;
  }

  #useStream(id) {
    const channel = this.#use(this.#names.stream(id));
    this.#record.streams.add(channel);
    return channel;
  }

  #track(lineName, call) {
    this.#pending.set(call, lineName);
    return call.finally(() => this.#pending.delete(call));
  }

  async #line(name) {
    if (!this.#lines.has(name)) {
      const { servers, note, tamper } = this.#world;
      const line = await Line.open(servers, {
        perform: (step) => this.#perform(step),
        // A lease that begins during a restart must not last 50 times as long as the others.
        speed: () => (this.#healingSince === null ? FULL_SPEED : currentSpeed()),
        note: (event, detail) => note(event, `${name} ${detail}`),
        tamper,
      });
      if (this.#plan.transport === 'sse') line.blockWebSockets();
      this.#lines.set(name, line);
    }
    return this.#lines.get(name);
  }

  async #client(name, kind = name) {
    if (!this.#clients.has(name)) this.#clients.set(name, this.#newClient(kind, (await this.#line(name)).url));
    return this.#clients.get(name);
  }

  #newClient(kind, url) {
    const { clients, python } = this.#world;
    if (kind === 'page') return this.#record.page = new Page(clients, url, this.#names, this.#tick);
    if (kind === 'join') return this.#record.joined = new JoinedPage(clients, url, this.#use(this.#names.room));
    return kind === 'node' ? new NodeBackend(clients.Relay, url, API_TOKEN) : python.openBackend(url, API_TOKEN, kind === 'asyncio');
  }

  #publish(by, channel, fields = {}) {
    const tick = this.#tick();
    const call = { channel: this.#use(channel), data: `${by}-${tick}`, ...fields };
    const publish = { ...call, by, tick, user: by === 'page' ? this.#record.page.user : null, result: null };
    this.#record.publishes.push(publish);
    return this.#track(by, this.#clients.get(by).publish(call).then((result) => {
      publish.result = result;
      return result;
    }));
  }

  async #table(size) {
    const backend = await this.#client('database', 'node');
    const channel = this.#names.table(size);
    // A live view converges only if each commit is followed by a publish.
    const publishUntilConfirmed = async (data) => {
      while (!this.#hasEnded && (await backend.publish({ channel, data })).error) await sleep(1);
    };
    if (!this.#tables.has(size)) this.#tables.set(size, new Table(channel, (data) => this.#track('database', publishUntilConfirmed(data))));
    return this.#tables.get(size);
  }

  async #logIn({ logsOut, refreshes }) {
    const { page } = this.#record;
    // A new connection belongs to the user who is logged in when it first asks for a token. After an earlier change, that takes a few microtasks.
    await sleep(0);
    if (!page?.knowsUser || this.#isChangingUser) return;
    if (logsOut) {
      this.#isChangingUser = true;
      page.logOut();
      page.refresh();
      await waitUntil(() => page.knowsUser, STEP_MS_MAX / 10);
      this.#isChangingUser = false;
    }
    page.logInNextUser();
    this.#world.note('user changed', `to user${page.user}`);
    if (refreshes || logsOut) page.refresh();
  }

  async #startWorker(worker, by) {
    const backend = await this.#client(worker, by);
    const line = this.#lines.get(worker);
    const call = { queue: this.#names.queue, worker, concurrency: 2, lease: LEASE_SECONDS };
    const running = { ...call, backend, line, hasEnded: false };
    this.#workers.push(running);
    backend.work(call, (run) => this.#record.jobRuns.push(run)).then(({ error }) => {
      if (error && !line.isKilled) this.#record.workerErrors.push({ worker, error });
      running.hasEnded = true;
    });
  }

  async #countTasks() {
    const { data } = (await this.#world.servers.request('GET', `/channels/${this.#names.queue}`)).body;
    // The first task or worker creates the queue. The counts are `null` while the storage is unavailable.
    return data ? { active: (data.ready ?? 1) + data.delayed + data.leased, dead: data.dead } : { active: 0, dead: 0 };
  }

  #retryDeadLetters() {
    return this.#world.servers.request('POST', `/channels/${this.#names.queue}/dead/all/retry`);
  }

  /** Runs one change of the server at a time. The clients' clock is real meanwhile, or they would give up before any restart has ended. */
  #onServer(change) {
    this.#serverEvent = this.#serverEvent.then(async () => {
      setSpeed(1);
      await change();
      setSpeed(FULL_SPEED);
    });
    return this.#serverEvent;
  }

  async #restart(signal) {
    if (this.#plan.store === 'memory') await this.#record.ledger.readBeforeLoss([...this.#channels]);
    await this.#world.servers.restart(signal);
  }

  /** Whether the clients that can reach the server have nothing left to do. */
  #isQuiet() {
    const isUp = (name) => !this.#lines.get(name).isOffline;
    if ([...this.#pending.values()].some(isUp)) return false;
    const { page } = this.#record;
    if (!page || !isUp('page')) return true;
    return page.isOpen && [...page.views.values()].every((observed) => observed.isPaused || observed.view.get().status !== 'connecting');
  }

  /** Ends all faults, and waits until the clients have caught up. Returns what has not happened in time. */
  async #heal(msMax) {
    const { page, jobs, ledger } = this.#record;
    const lines = () => [...this.#lines.values()];
    for (const line of lines()) line.heal();
    await waitUntil(() => lines().every((line) => line.isIdle), TEARDOWN_MS_MAX);
    await this.#serverEvent;
    for (const id of page?.views.keys() ?? []) page.resume(id);
    if (page && !page.knowsUser) page.refresh();

    this.#world.note('healed', '');
    this.#healingSince = realNow();
    const eventually = (condition, pollMs) => waitUntil(() => {
      setSpeed(Math.max(1, FULL_SPEED / 2 ** Math.floor((realNow() - this.#healingSince) / SPEED_HALF_LIFE_MS)));
      return condition();
    }, this.#healingSince + msMax - realNow(), pollMs);
    const stuck = (detail) => [{ rule: 'progress', detail }];

    if (!await eventually(() => !this.#pending.size)) return stuck(`Calls of ${[...new Set(this.#pending.values())]} have not ended.`);
    if (page && !await eventually(() => page.isConnectedAsUser)) return stuck('The page has not connected as its current user.');
    if (jobs.length && !await eventually(() => this.#drainQueue(), QUEUE_POLL_MS)) return stuck(`The queue has not become empty: ${JSON.stringify(await this.#countTasks())}`);
    for (const { backend } of this.#workers) backend.stop();
    if (!await eventually(() => this.#workers.every(({ hasEnded }) => hasEnded))) return stuck('A worker has not stopped.');
    this.#record.isQueueDrained = true;

    for (const [by, channel] of await this.#finalPublishes()) {
      let result;
      const publishOnce = () => this.#publish(by, channel).then((outcome) => { result = outcome; });
      publishOnce();
      const isConfirmed = await eventually(() => {
        if (!result?.error) return result;
        result = undefined;
        publishOnce();
        return false;
      });
      if (!isConfirmed) return stuck(`${by} cannot publish to ${channel}.`);
    }

    // A reader that comes after the end must see the same as one that was there.
    for (const channel of this.#record.streams) {
      const reader = await this.#client('page');
      reader.addStreamView(`late-${channel}`, channel);
    }
    await ledger.read([...this.#channels]);
    let violations;
    await eventually(() => {
      violations = checkLiveness(this.#record);
      // After a violation of safety, there is nothing to wait for.
      return (!violations.length && !this.#pending.size) || checkSafety(this.#record).length;
    }, CHECK_POLL_MS);
    return violations;
  }

  async #drainQueue() {
    if (!this.#workers.some(({ line }) => !line.isKilled)) await this.#startWorker('spare', 'node');
    const { active, dead } = await this.#countTasks();
    if (dead) await this.#retryDeadLetters();
    return !active && !dead;
  }

  /** Shows that each publisher still works, and gives each view a last message, which reveals what it has missed before. */
  async #finalPublishes() {
    const { page, joined, publishes } = this.#record;
    const channels = new Map(publishes.map(({ by, channel }) => [by, channel]));
    const viewed = [...page?.views.values() ?? []].filter(({ kind }) => kind === 'channel').map(({ channel }) => channel);
    if (joined) viewed.push(this.#names.room);
    await this.#client('node');
    return [...channels, ...[...new Set(viewed)].map((channel) => ['node', channel])];
  }

  async #tearDown() {
    this.#hasEnded = true;
    setSpeed(FULL_SPEED);
    for (const { backend } of this.#workers) backend.stop();
    for (const line of this.#lines.values()) line.kill();
    this.#record.page?.close();
    this.#record.joined?.close();
    // A closed port could be taken by another program, so the gates stay open until no client uses them.
    await waitUntil(() => !this.#pending.size && this.#workers.every(({ hasEnded }) => hasEnded), TEARDOWN_MS_MAX);
    for (const [name, client] of this.#clients) if (name !== 'page' && name !== 'join') await client.close();
    await Promise.all([...this.#lines.values()].map((line) => line.close()));
  }
}
