// Turns a seed into a plan: a store, a transport and a list of steps. scenario.mjs performs the steps.
//
// A plan is made of episodes, each a few steps that make one guarantee hard to keep, and some of them are interleaved. Any subset of the
// steps is a valid plan too, which is what shrinking needs.

import { Random } from './random.mjs';
import { SHORT_HISTORY } from './servers.mjs';

export const STORES = ['memory', 'disk', 'redis'];
const BACKENDS = ['node', 'python', 'asyncio'];
const PUBLISHERS = ['page', 'page', 'join', ...BACKENDS];
const FAULTS = ['drop-request', 'drop-response', 'drop-response', 'delay-request', 'delay-request', 'hang'];
// More messages than a publisher may have unsettled.
const LARGE_BURST = 300;
// Enough for a request with `acks` for each fault, and for some without one.
const BACKLOG_JOBS = 12;
const SYNC = { do: 'sync' };

class Planner {
  #random;
  #store;
  #lastId = 0;

  constructor(random, store) {
    this.#random = random;
    this.#store = store;
  }

  steps() {
    const random = this.#random;
    const episodes = [this.#publishes, this.#publishes, this.#views, this.#views, this.#stream, this.#stream, this.#job, this.#logIn, this.#liveData];
    const steps = this.#store === 'redis' ? [{ do: 'checkpoint' }] : [];
    for (let count = random.integer(2, 3); count > 0; count -= 1) {
      const first = random.pick(episodes).call(this);
      const second = random.chance(0.4) ? random.pick(episodes).call(this) : [];
      while (first.length + second.length) {
        steps.push((random.integer(1, first.length + second.length) <= first.length ? first : second).shift());
      }
    }
    // Exhausting the records takes ten times as long as the rest of a seed.
    if (random.chance(0.04)) steps.push(...this.#exhaustion());
    if (random.chance(0.1)) steps.push(...this.#backlog());
    return steps;
  }

  #newId(prefix) {
    return `${prefix}${++this.#lastId}`;
  }

  #maybe(probability, ...steps) {
    return this.#random.chance(probability) ? steps : [];
  }

  #serverFault() {
    return { do: this.#store === 'redis' && this.#random.chance(0.7) ? 'rollback' : 'restart' };
  }

  /** A fault for one of a client's next requests. `events` can happen between that request and its retry. */
  #fault(on, afterMax, events = []) {
    const random = this.#random;
    const fault = { do: 'fault', on, kind: random.pick(FAULTS), after: random.integer(0, afterMax) };
    if (random.chance(0.8)) fault.of = 'publish';
    if (fault.kind === 'delay-request') fault.overtakers = random.integer(1, 3);
    if (random.chance(0.08)) fault.meanwhile = this.#serverFault();
    else if (events.length && random.chance(0.4)) fault.meanwhile = random.pick(events);
    return fault;
  }

  #publish(channel, count, by = this.#random.pick(PUBLISHERS)) {
    return { do: 'publish', by, channel: by === 'join' ? 'room' : channel, count };
  }

  /** A page retries a message only while it is subscribed to the history. */
  #subscription(by, channel) {
    return by === 'page' ? [{ do: 'view', view: this.#newId('v'), channel, keep: 3 }, SYNC] : [];
  }

  #publishes() {
    const random = this.#random;
    const by = random.pick(PUBLISHERS);
    const channel = by === 'page' ? 'room' : random.pick(['room', 'log']);
    const canBurst = !['python', 'asyncio'].includes(by);
    const burst = () => this.#publish(channel, canBurst && random.chance(0.03) ? LARGE_BURST : random.integer(1, 4), by);
    return [
      ...this.#maybe(0.8, ...this.#subscription(by, channel)),
      ...this.#maybe(0.5, burst(), SYNC),
      ...this.#maybe(this.#store === 'redis' ? 0.3 : 0, { do: 'checkpoint' }),
      ...random.list(1, 3, () => this.#fault(by, 2)),
      ...random.list(1, 3, () => [burst(), ...this.#maybe(0.6, SYNC), ...this.#maybe(0.15, { do: 'cut', on: by })]).flat(),
      ...this.#maybe(0.3, { do: 'publish-with-key', by: random.pick(BACKENDS) }),
      SYNC,
    ];
  }

  #exhaustion() {
    const by = this.#random.pick(['page', ...BACKENDS]);
    const withKey = { do: 'publish-with-key', by: this.#random.pick(BACKENDS) };
    const fault = { do: 'fault', on: by, kind: 'drop-response', after: 0, of: 'publish', meanwhile: { do: 'exhaust' } };
    const before = [...this.#subscription(by, 'log'), withKey, this.#publish('log', 1, by), SYNC];
    return [...before, fault, this.#publish('log', 3, by), SYNC, withKey, SYNC];
  }

  /** Something that keeps a view from receiving messages, and what ends it. */
  #interruption(view) {
    const offline = [[{ do: 'offline', on: 'page' }], [{ do: 'online', on: 'page' }]];
    const paused = [[{ do: 'pause', view }], [{ do: 'resume', view }]];
    const choices = [offline, offline, [[{ do: 'cut', on: 'page' }], []], [[this.#fault('page', 1)], []], [[], [{ do: 'refresh' }]], paused, paused, paused];
    return this.#random.chance(0.08) ? [[], [this.#serverFault()]] : this.#random.pick(choices);
  }

  #views() {
    const random = this.#random;
    const channel = random.pick(['room', 'room', 'short']);
    const publish = () => this.#publish(channel, random.integer(1, SHORT_HISTORY + 2), random.pick(['node', ...BACKENDS]));
    const newView = () => ({ do: 'view', view: this.#newId('v'), channel, since: random.pick(['all', 'all', -2, undefined]), keep: random.pick([3, 200]) });
    const first = newView();
    const rounds = random.list(1, 3, () => {
      const [begin, end] = this.#interruption(first.view);
      const others = this.#maybe(0.3, newView());
      return [...begin, publish(), ...this.#maybe(0.8, SYNC), ...others, ...end, ...this.#maybe(0.7, SYNC)];
    });
    return [...this.#maybe(0.5, publish()), first, SYNC, publish(), ...this.#maybe(0.8, SYNC), ...rounds.flat()];
  }

  #logIn() {
    const random = this.#random;
    const logIn = { do: 'log-in', logsOut: random.chance(0.3), refreshes: random.chance(0.6) };
    const publish = this.#publish('room', random.integer(1, 3), 'page');
    const whileOffline = [{ do: 'offline', on: 'page' }, ...this.#maybe(0.7, { do: 'await-disconnect' }), publish, logIn, { do: 'online', on: 'page' }];
    const whileRetrying = [{ ...this.#fault('page', 1), meanwhile: logIn }, publish];
    const change = random.pick([whileOffline, whileOffline, whileRetrying, [publish, logIn]]);
    return [{ do: 'view-inbox', view: this.#newId('v') }, SYNC, ...change, SYNC, publish];
  }

  #parts() {
    const kinds = ['text', 'text', 'text', 'text', 'long', 'event', 'event', 'event'];
    return this.#random.list(2, 7, () => [this.#random.pick(kinds), ...this.#maybe(0.8, this.#random.pick([0.3, 0.6, 1.5]))]).flat();
  }

  #newStream() {
    return `${this.#random.chance(0.25) ? 'short' : 'long'}-${this.#newId('s')}`;
  }

  #reader(stream) {
    const view = this.#newId('v');
    const [begin, end] = this.#interruption(view);
    const wait = () => ({ do: 'sleep', seconds: this.#random.integer(1, 3) });
    return [this.#maybe(0.8, { do: 'read', view, stream }), this.#maybe(0.5, wait(), ...begin, wait(), ...end)];
  }

  #stream() {
    const random = this.#random;
    const stream = this.#newStream();
    const writer = () => {
      const run = this.#newId('w');
      const write = { do: 'write', by: random.pick(BACKENDS), run, stream, parts: this.#parts(), fails: random.chance(0.15) };
      if (random.chance(0.25)) write.lastAttempt = random.chance(0.5);
      const events = [{ do: 'kill', on: run }, { do: 'kill', on: run }, { do: 'stop', stream }];
      if (this.#store === 'redis') events.push({ do: 'checkpoint' });
      return [...random.list(0, 3, () => this.#fault(run, 4, events)), write];
    };
    const [read, interruption] = this.#reader(stream);
    const rerun = this.#maybe(0.5, ...this.#maybe(0.7, SYNC), ...writer());
    return [...read, ...this.#maybe(0.05, { do: 'stop', stream }), ...writer(), ...interruption, ...rerun, SYNC];
  }

  #job() {
    const random = this.#random;
    const stream = this.#newStream();
    const worker = this.#newId('k');
    const by = random.pick(BACKENDS);
    // Two failures make a dead letter.
    const failures = random.pick([0, 1, 2]);
    const [read, interruption] = this.#reader(stream);
    return [
      ...read,
      ...random.list(0, 3, () => this.#fault(worker, 6, [{ do: 'kill', on: worker }, { do: 'stop', stream }])),
      ...this.#maybe(0.4, this.#fault(by, 0)),
      { do: 'job', by, job: this.#newId('j'), stream, parts: this.#parts(), failures },
      { do: 'work', by: random.pick(BACKENDS), worker },
      ...interruption,
      { do: 'await-jobs' },
      ...this.#maybe(0.7, { do: 'retry-dead-letters' }),
    ];
  }

  /** More jobs than a worker has slots, so that its requests acknowledge and lease at once. */
  #backlog() {
    const random = this.#random;
    const worker = this.#newId('k');
    const newJob = () => ({ do: 'job', by: 'node', job: this.#newId('j'), stream: this.#newStream(), parts: ['text', ...this.#maybe(0.5, 0.6)], failures: Number(random.chance(0.1)) });
    const jobs = Array.from({ length: BACKLOG_JOBS }, newJob);
    // After a response without their results, a worker sends no `acks` for a while, so that fault is the last.
    const kinds = ['drop-response', 'draining-node', random.pick(FAULTS), 'drop-acks'];
    return [
      ...jobs,
      SYNC,
      ...kinds.map((kind) => ({ do: 'fault', on: worker, kind, of: 'acks', after: 1, overtakers: 2 })),
      { do: 'work', by: random.pick(BACKENDS), worker },
      ...this.#maybe(0.5, { do: 'await-run', job: random.pick(jobs).job }, { do: 'drain' }),
      { do: 'await-jobs' },
    ];
  }

  #liveData() {
    const random = this.#random;
    const view = this.#newId('v');
    const table = random.pick(['long', 'short', 'plain']);
    const commit = () => ({ do: 'commit', table, count: random.integer(1, SHORT_HISTORY + 2) });
    const loads = random.list(0, 4, () => random.pick(['slow', 'race', 'race', 'fail']));
    const rounds = random.list(1, 3, () => {
      const [begin, end] = this.#interruption(view);
      return [...begin, commit(), ...this.#maybe(0.7, SYNC), ...end, ...this.#maybe(0.4, commit()), ...this.#maybe(0.5, SYNC)];
    });
    return [commit(), { do: 'live', view, table, applies: random.chance(0.6), loads }, ...this.#maybe(0.6, SYNC), ...rounds.flat()];
  }
}

/** @param {number} seed */
export function planOf(seed) {
  const random = new Random(seed);
  const store = STORES[seed % STORES.length];
  return { store, transport: random.chance(0.7) ? 'websocket' : 'sse', steps: new Planner(random, store).steps() };
}
