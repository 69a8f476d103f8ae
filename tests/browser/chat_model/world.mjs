// One seed: three tabs of two users, two backends, and one database that the application also writes to. Random steps are followed by healing, after which all tabs must agree.

import { isDeepStrictEqual } from 'node:util';
import { Random } from '../../interop/model/random.mjs';
import { sign } from '../users.mjs';
import { Backend } from './backend.mjs';
import { Checks, describe, ownersOf } from './checks.mjs';
import { sleep, within } from './clock.mjs';
import { Database } from './database.mjs';
import { ServerTime } from './server_time.mjs';
import { Tab } from './tab.mjs';

const STEPS = 14;
const PAUSES = [0, 0.03, 0.2, 0.4, 0.7, 1, 1.5, 3];
const TOOLS = ['talk', 'talk', 'mail', 'draw', 'locate', 'locate', 'locate', 'book', 'book', 'book', 'book', 'throw'];
const TAB_STEPS = ['ask', 'ask', 'ask', 'ask', 'race', 'approve', 'approve', 'edit', 'stop', 'reload', 'offline', 'cut', 'lag', 'mishap', 'login'];
const WRITER_STEPS = ['append', 'fail'];
const FAULTS = ['crash', 'crash', 'freeze', 'outage', 'expire', 'redeliver'];
const WAIT_SECONDS_MAX = 45;
// A slow tool, or the backoff of a load or a connection, can follow a wait.
const HEALING_SECONDS_MAX = 120;

let worlds = 0;

export class World {
  trace = [];
  #name = ++worlds;
  #users = [`ada${this.#name}`, `bob${this.#name}`];
  #number = 0;
  #startedAt = performance.now();
  #seed;
  #plan;
  #tabs;
  #backends;
  #isRelayUp = true;
  #isHealing = false;
  #hasEnded = false;
  /** When each user's conversation last had a sign of life, or a reason to wait. */
  #excusedAt = new Map();

  constructor(origin, product, seed) {
    // The steps have a generator of their own, so that the timing of the server does not change them.
    const plan = this.#plan = new Random(seed);
    this.#seed = seed;
    Object.assign(this, { origin, product, random: new Random(-seed - 2), store: product.memoryStore() });
    this.options = { queue: plan.chance(0.5) ? `jobs:answers${this.#name}` : undefined, retry: plan.chance(0.25), maxChunkBytes: 1000 };
    // An application's hook widens the gap between a request's load and its save.
    if (seed % 3 === 1) this.options.beforeTurn = ({ body }) => sleep(this.random.pick([0.002, 0.3])).then(() => ({ request: body.request }));
    this.checks = new Checks((text) => this.log(text), this.options.retry);
    // The database has a generator of its own too, and is faulty in two of five seeds.
    this.database = new Database(this, [0, 2].includes(seed % 5) ? new Random(seed + 1e9) : null);
    this.server = new ServerTime(origin, (stream, chunks) => {
      this.#excusedAt.set(stream.split(':')[1], performance.now());
      this.checks.onAppend(stream, chunks);
    });
    this.tokens = Object.fromEntries(this.#users.map((user) => [user, sign(user)]));
    this.#backends = [new Backend(this), new Backend(this)];
    this.#tabs = [false, false, plan.chance(0.6)].map((isReleased, index) => new Tab(this, `tab${index}`, this.#users[0], isReleased));
    this.log(JSON.stringify({ ...this.options, released: this.#tabs.map(({ isReleased }) => isReleased) }));
  }

  log(text) {
    this.trace.push(`${((performance.now() - this.#startedAt) / 1000).toFixed(3)} ${text}`);
  }

  nextNumber() {
    return ++this.#number;
  }

  /** The load balancer avoids a backend that has crashed or is frozen, unless both are. */
  pickBackend() {
    const healthy = this.#backends.filter(({ isFrozen }) => !isFrozen);
    return this.random.pick(healthy.length ? healthy : this.#backends);
  }

  async run() {
    // In every fifth seed, only the database fails, so that each loss is the route's fault.
    const faults = this.#plan.chance(0.3) || this.#seed % 5 === 0 ? [] : FAULTS;
    // In two of three seeds, the application adds messages to the row.
    const hasWriter = this.#seed % 3 !== 2;
    const kinds = [...TAB_STEPS, ...faults, ...hasWriter ? WRITER_STEPS : []];
    this.#watchWaits();
    await sleep(this.#plan.pick([0, 0.5, 0.5]));
    // Later, other steps usually disturb this sequence. It can end with an edit, which the SDK applies a few microtasks later.
    // Without the pause, the first step could remove the edited message before that, which no user can do.
    if (hasWriter && this.#plan.chance(0.5)) await this.#steps.fail(this.#tabs[2], new Random(this.#plan.integer(0, 1e9))).then(() => sleep(0.03));
    for (let step = 0; step < STEPS; step++) {
      const [kind, index] = [step ? this.#plan.pick(kinds) : 'ask', this.#plan.integer(0, 2)];
      this.log(`STEP ${kind} ${index}`);
      this.checks.mayLoseWriter ||= FAULTS.includes(kind);
      this.checks.mayInterrupt ||= FAULTS.includes(kind);
      this.checks.mayMissRelay ||= kind === 'outage' || kind === 'freeze';
      this.database.maybeFail();
      this.#steps[kind](this.#tabs[index], new Random(this.#plan.integer(0, 1e9)));
      await sleep(this.#plan.chance(0.04) ? WAIT_SECONDS_MAX + 5 : this.#plan.pick(PAUSES));
    }
    if (this.checks.mayInterrupt && this.#plan.chance(0.4)) await this.#abandonTurn();
    else if (this.checks.mayLoseWriter && this.#plan.chance(0.3)) await this.#thawAfterTurn();
    else if (this.#tabs[2].isReleased) await this.#editAfterMissedTurn();
    if (!this.checks.violations.length) await this.#heal();
    this.#isHealing = this.#hasEnded = true;
    for (const tab of this.#tabs) tab.close();
    for (const backend of this.#backends) {
      backend.crash();
      backend.line.remove();
    }
    await sleep(1);
  }

  #steps = {
    ask: (tab, random) => {
      if (tab.isBusy && !tab.chat.queueEnabled) return;
      const tool = random.chance(0.04) ? 'slow' : random.pick(TOOLS);
      if (tab.chat.error && random.chance(0.4)) tab.removeLastTurn();
      tab.ask(this.database.pickTool(tool));
    },
    race: (tab, random) => this.#tabs.forEach((each) => this.#steps.ask(each, random)),
    approve: (tab, random) => (random.chance(0.5) ? this.#tabs : [tab]).forEach((each) => each.approve(random.chance(0.8))),
    edit: (tab, random) => {
      const message = random.pick(tab.chat.messages);
      if (tab.isBusy || !message) return;
      if (message.role === 'user') tab.ask(random.pick(TOOLS), message.id);
      else tab.regenerate(message.id);
    },
    stop: async (tab, random) => {
      // After the SDK's own `stop`, a prompt replaces the running turn.
      const hasStopped = tab.isBusy && random.chance(0.25) ? await tab.chat.stop().then(() => sleep(0.001)).then(() => true) : await tab.stop();
      if (hasStopped && random.chance(0.6)) this.#steps.ask(tab, random);
    },
    reload: (tab) => {
      tab.close();
      const next = this.#tabs[this.#tabs.indexOf(tab)] = new Tab(this, tab.name, tab.user, tab.isReleased);
      next.line.setUp(this.#isRelayUp);
    },
    // The application adds a message, such as a job's result. A tab can act before the announcement reaches it.
    append: async (tab, random) => {
      const { user } = tab;
      this.database.append(user, { id: `note${this.nextNumber()}`, role: random.pick(['assistant', 'assistant', 'user']), parts: [{ type: 'text', text: `${user} note` }] });
      await sleep(random.pick([0, 0, 1]));
      if (this.#hasEnded) return;
      this.server.manage('POST', `/channels/conversations:${user}/messages`, 'changed');
    },
    // Random steps rarely follow a failed turn closely enough.
    fail: async (tab, random) => {
      if (tab.isBusy) return;
      tab.ask('throw');
      await sleep(0.6);
      for (const kind of [random.pick(['append', 'append', 'reload']), random.pick(['ask', 'ask', 'edit', 'reload'])]) {
        await sleep(random.pick([0.3, 1.2, 1.2, 1.2]));
        if (this.#isHealing) return;
        this.#steps[kind](this.#tabs.find(({ name }) => name === tab.name), random);
      }
    },
    offline: (tab) => {
      tab.reachesBackend = !tab.reachesBackend;
      tab.line.setUp(tab.reachesBackend && this.#isRelayUp);
    },
    cut: (tab) => tab.line.setUp(false),
    lag: (tab, random) => { tab.lagSeconds = random.pick([0.3, 1]); },
    mishap: (tab, random) => {
      tab.mishap = random.pick(['repeat', 'repeat', 'lose-response']);
      this.#steps[random.pick(['ask', 'approve', 'edit'])](tab, random);
    },
    // A login in another tab changes only the cookie.
    login: async (tab, random) => {
      if (tab.isReleased) return;
      tab.hasChangedUser = true;
      const user = tab.user = this.#users.find((each) => each !== tab.user);
      if (random.chance(0.5)) return;
      await tab.refreshToken();
      await sleep(0.1);
      const hasOther = ownersOf([...tab.chat.messages, ...tab.chat.experimental_queuedMessages ?? []]).some((owner) => owner !== user);
      if (hasOther && tab.user === user && this.#tabs.includes(tab) && !this.#hasEnded) this.checks.fail('same-user', `${tab.name} still shows the previous user`);
    },
    crash: (tab, random) => this.#setTrap(tab, random, (backend) => {
      backend.crash();
      sleep(random.pick([1, 10])).then(() => this.#restartBackends());
    }),
    freeze: (tab, random) => this.#setTrap(tab, random, (backend) => backend.freeze(random.pick([2, 20, 42]))),
    outage: (tab, random) => {
      this.#setRelayUp(false);
      sleep(random.pick([1, 5, 60])).then(() => this.#setRelayUp(true));
    },
    expire: (tab) => {
      const { stream } = this.checks.savedOf(tab.user);
      this.checks.onExpiry(stream);
      if (stream) this.server.manage('DELETE', `/channels/${stream}`);
    },
    redeliver: (tab, random) => {
      this.#steps.ask(tab, random);
      sleep(random.pick([0.1, 0.3, 0.6])).then(() => this.server.expireLeases());
    },
  };

  /** Among the random steps, a Stop or a second delivery usually ends a dead turn before its deadline can. */
  async #abandonTurn() {
    this.log('STEP abandon');
    this.checks.mayLoseWriter = true;
    this.#steps.race(null, this.random);
    await sleep(this.#plan.pick([0.03, 0.12, 0.3, 0.5]));
    for (const backend of this.#backends) backend.crash();
  }

  /** A random freeze rarely falls into the short time before a model's next step. */
  async #thawAfterTurn() {
    this.log('STEP thaw');
    this.checks.mayMissRelay = true;
    this.#steps.race(null, this.random);
    await sleep(0.4);
    this.#backends[0].freeze(42);
    await sleep(WAIT_SECONDS_MAX);
  }

  /** Random steps rarely produce an edit from a tab that has missed a turn. */
  async #editAfterMissedTurn() {
    this.log('STEP outdated edit');
    await sleep(2);
    this.#steps.cut(this.#tabs[2]);
    this.#steps.ask(this.#tabs[0], this.random);
    await sleep(2);
    this.#steps.edit(this.#tabs[2], this.random);
    await sleep(1);
  }

  #setTrap(tab, random, fault) {
    const backend = random.pick(this.#backends);
    backend.setTrap(random.integer(0, 30), () => {
      this.log('a backend halts');
      fault(backend);
    });
    this.#steps[random.pick(['ask', 'ask', 'approve', 'stop'])](tab, random);
  }

  #restartBackends() {
    this.#backends.forEach((backend, index) => {
      if (!backend.hasCrashed || this.#hasEnded) return;
      backend.line.remove();
      this.#backends[index] = new Backend(this);
      this.#backends[index].line.setUp(this.#isRelayUp);
    });
  }

  #setRelayUp(isUp) {
    this.#isRelayUp = isUp;
    for (const { line, reachesBackend = true } of [...this.#backends, ...this.#tabs]) line.setUp(isUp && reachesBackend);
  }

  /** A tab that reaches a backend may be busy for a limited time after the last message or the start of a turn. */
  async #watchWaits() {
    const waits = new Map();
    while (!this.#hasEnded) {
      const now = performance.now();
      for (const tab of this.#tabs.filter(({ isReleased }) => !isReleased)) {
        const { stream } = this.checks.savedOf(tab.user);
        // Permitted by docs/conversations.md#guarantees: only a tab that reaches a backend must stop waiting.
        // Permitted by docs/spec/conversations.md#when-the-store-fails: a turn keeps running while the store is down.
        const isExcused = !tab.isBusy || !tab.reachesBackend || tab.isPosting || this.database.isFailing || this.#backends.every(({ isFrozen }) => isFrozen);
        if (isExcused || !waits.has(tab) || (stream && stream !== waits.get(tab).stream)) waits.set(tab, { since: now, stream });
        const since = Math.max(waits.get(tab).since, this.#excusedAt.get(tab.user) ?? 0);
        if (now - since > WAIT_SECONDS_MAX * 1000) return this.checks.fail('wait-ends', `${tab.name} is still ${tab.chat.status}`);
      }
      await sleep(0.5);
    }
  }

  async #heal() {
    this.log('HEAL');
    this.#isHealing = true;
    for (const backend of this.#backends) backend.heal();
    this.#restartBackends();
    this.database.heal();
    for (const tab of this.#tabs) {
      Object.assign(tab, { reachesBackend: true, lagSeconds: 0, mishap: null });
      tab.refreshToken();
    }
    this.#setRelayUp(true);
    // Repeated requests are still on their way.
    await sleep(8);
    const tabs = this.#tabs.filter(({ isReleased }) => !isReleased);
    for (const tab of tabs) for (const { id } of tab.chat.experimental_queuedMessages ?? []) tab.chat.experimental_removeQueuedMessage(id);
    for (const user of this.#users) {
      const own = tabs.filter((tab) => tab.user === user);
      if (own.length) await this.#checkRecovery(user, own);
    }
  }

  /** A new page is ready, and has the saved messages and the error of the last turn. */
  async #checkReload(user) {
    const tab = new Tab(this, 'new tab', user, false, { mayResumeTools: false });
    const isRestored = () => {
      const { messages, ending } = this.checks.savedOf(user);
      return tab.chat.status === 'ready' && tab.chat.error?.message === (ending?.error ?? undefined) && isDeepStrictEqual(tab.chat.messages, messages);
    };
    await sleep(1);
    if (!await within(HEALING_SECONDS_MAX, isRestored)) this.checks.fail('reload-restores', `a new tab is ${tab.chat.status} (${tab.chat.error}): ${describe(tab.chat.messages)}`);
    tab.close();
  }

  async #checkRecovery(user, tabs) {
    const expect = async (rule, condition) => {
      if (await within(HEALING_SECONDS_MAX, condition)) return;
      this.checks.fail(rule, tabs.map(({ name, chat }) => `${name} is ${chat.status}: ${describe(chat.messages)}`).join('\n'));
    };
    const isIdle = () => !this.checks.savedOf(user).stream && !tabs.some(({ isBusy }) => isBusy);
    // Permitted by docs/spec/conversations.md#when-something-fails: only the next request ends the turn of a dead process, which may have
    // told no tab.
    if (this.checks.mayLoseWriter) await this.server.manage('POST', `/channels/conversations:${user}/messages`, 'main');
    // A page's tool can start another turn, and a connection can still be backing off.
    let busyAt = performance.now();
    await expect('wait-ends', () => {
      if (!isIdle()) busyAt = performance.now();
      return performance.now() - busyAt > 25_000;
    });
    await this.#checkReload(user);
    // The SDK's queue would hold the prompt back while a tool waits.
    tabs[0].chat.queueEnabled = false;
    const text = tabs[0].ask('talk');
    await expect('can-send', () => isIdle() && this.checks.savedOf(user).messages.at(-2)?.parts[0].text === text);
    // Permitted by docs/spec/conversations.md#unsent-prompts: a tab keeps the prompts that it could not send.
    const agrees = ({ chat }) => {
      const unsent = chat.messages.filter(({ id, role }) => role === 'user' && !this.checks.wasSaved(id));
      return isDeepStrictEqual(JSON.parse(JSON.stringify(chat.messages)), JSON.parse(JSON.stringify([...this.checks.savedOf(user).messages, ...unsent])));
    };
    await expect('tabs-agree', () => tabs.every(agrees));
    const keepsPrompts = ({ chat, postedIds }) => [...postedIds].every((id) => this.checks.wasSaved(id) || chat.messages.some((message) => message.id === id));
    // Permitted by docs/conversations.md#guarantees: a change of the user clears the chat.
    await expect('prompt-is-kept', () => tabs.filter(({ hasChangedUser }) => !hasChangedUser).every(keepsPrompts));
  }
}
