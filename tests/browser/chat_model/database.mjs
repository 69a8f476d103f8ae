// The application's database. It can be down or read-only, lose the response to a save, and refuse values as real databases do.

import { sleep } from './clock.mjs';

const OUTAGES_MAX = 4;
// A writer waits out all of these but the last.
const OUTAGE_SECONDS = [1, 3, 3, 20, 150];
const STRING_LENGTH_MAX = 15_000;

/** Tool outputs that a strict database refuses. Only the large one is missing from the stream. */
export const REFUSED_OUTPUTS = { nul: 'page\0one', halfEmoji: 'great \ud83d', large: 'x'.repeat(STRING_LENGTH_MAX + 1), nested: [[1]] };

export class DatabaseError extends Error {}

/** `jsonb` refuses some characters, and Firestore large values and arrays in arrays. */
function isRefused(value) {
  if (typeof value === 'string') return value.includes('\0') || !value.isWellFormed() || value.length > STRING_LENGTH_MAX;
  return (Array.isArray(value) && value.some(Array.isArray)) || Object.values(value ?? {}).some(isRefused);
}

export class Database {
  #world;
  #random;
  #outages = 0;
  /** `down` or `read-only` during an outage. */
  #condition = null;
  /** What happens at the next save that ends a turn. */
  #atLastSave = null;
  #losesResponse = false;

  /** Without `random`, the database never fails. */
  constructor(world, random) {
    this.#world = world;
    this.#random = random;
  }

  get isFailing() {
    return this.#condition !== null;
  }

  /** Half of the prompts ask for a tool whose output this database may refuse. */
  pickTool(tool) {
    return this.#random?.chance(0.5) ? 'mail' : tool;
  }

  /** What a tool returns instead of `output`. */
  pickOutput(output) {
    return this.#random?.chance(0.8) ? this.#random.pick(Object.values(REFUSED_OUTPUTS)) : output;
  }

  /** Called before each step of the seed. */
  maybeFail() {
    if (!this.#random?.chance(0.25)) return;
    const fault = this.#random.pick([() => this.#startOutage(), () => this.#startOutage(), () => { this.#losesResponse = true; }]);
    if (this.#random.chance(0.6)) this.#atLastSave = fault;
    else fault();
  }

  heal() {
    this.#outages = OUTAGES_MAX;
    this.#condition = this.#atLastSave = null;
    this.#losesResponse = false;
  }

  load(user, id) {
    if (this.#condition === 'down') throw new DatabaseError('The database is down.');
    return this.#world.store.load(user, id);
  }

  save(user, id, value, version, cause) {
    const { store, checks } = this.#world;
    if (this.#atLastSave && !value.stream) {
      this.#atLastSave();
      this.#atLastSave = null;
    }
    if (this.#condition) throw new DatabaseError(`The database is ${this.#condition}.`);
    if (this.#random && isRefused(value)) throw new DatabaseError('The database refuses this value.');
    const isSaved = store.save(user, id, value, version);
    if (isSaved) checks.onSave(user, store.load(user, id).value, cause);
    if (!this.#losesResponse) return isSaved;
    this.#losesResponse = false;
    throw new DatabaseError('The response of the database was lost.');
  }

  /** The application's own write, which waits for the running turn as the manual asks. */
  append(user, message) {
    const { store, checks } = this.#world;
    const row = store.load(user, 'main');
    if (!row || row.value.stream || this.#condition) return;
    store.save(user, 'main', { ...row.value, messages: [...row.value.messages, message] }, row.version);
    checks.onNote(user, store.load(user, 'main').value);
  }

  async #startOutage() {
    if (this.#condition || ++this.#outages > OUTAGES_MAX) return;
    const seconds = this.#random.pick(OUTAGE_SECONDS);
    this.#condition = this.#random.pick(['down', 'read-only']);
    this.#world.log(`the database is ${this.#condition} for ${seconds} s`);
    // Permitted by docs/spec/conversations.md#when-the-store-fails: a turn whose start cannot be recorded does not run.
    this.#world.checks.mayInterrupt = true;
    // Permitted by docs/spec/conversations.md#when-the-store-fails: a writer gives up after two minutes.
    this.#world.checks.mayLoseWriter ||= seconds === OUTAGE_SECONDS.at(-1);
    await sleep(seconds);
    this.#condition = null;
  }
}
