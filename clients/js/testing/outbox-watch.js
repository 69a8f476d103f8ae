// Waits for a test server to forward its outbox, and throws for the rows that it cannot forward.
import { now, sleep } from '../backend/clock.js';

/** @import { Relay } from '../backend/types.js' */
/** @typedef {{ id: number, key: string, channel: string, error?: string, reason?: string, remedy?: string }} Row */

// After a restart, the server waits up to 7 seconds for the lease of its earlier process.
const WAIT_SECONDS = 15;
// The server retries a waiting row at least every half second, so one that remains for this long has no room.
const RETRY_SECONDS = 2;
const POLL_SECONDS = 0.01;

const lacksRoom = (/** @type {Row} */ { reason }) => reason === 'group-full' || reason === 'queue-full';
const lacksChannel = (/** @type {Row} */ { reason }) => reason === 'no-channel';
const describe = (/** @type {Row[]} */ rows) =>
  rows.map(({ id, channel, error, remedy }) => `\nRow ${id} for ${channel}: ${error ?? remedy}`).join('');

export class OutboxWatch {
  #relay;
  /** These rows stay in the table, and must not fail the later tests. @type {Set<string>} */
  #reported = new Set();

  /** @param {Relay} relay */
  constructor(relay) {
    this.#relay = relay;
  }

  async forward() {
    for await (const waiting of this.#poll()) if (!waiting.length) return;
  }

  /**
   * Returns the result of `findReady`, or `null` once the queue has no task to run, and no row can add one.
   * @template T @param {string} queue @param {(delayed: boolean) => Promise<T | null>} findReady @param {boolean} delayed
   */
  async waitForTask(queue, findReady, delayed) {
    const start = now();
    for await (const waiting of this.#poll()) {
      // The test may drain another queue later.
      const expectsRow = waiting.some((row) => row.channel === queue || !lacksRoom(row));
      const found = await findReady(delayed && (!expectsRow || now() - start > RETRY_SECONDS * 1000));
      if (found) return found;
      if (!expectsRow) break;
    }
    return null;
  }

  /** Deleting the channels makes room for waiting rows, which must not arrive in the next test. @param {() => Promise<unknown>} deleteChannels */
  async reset(deleteChannels) {
    for await (const waiting of this.#poll({ reports: false })) {
      await deleteChannels();
      if (!waiting.length) return;
    }
  }

  /** Yields the rows that wait for a channel that exists, whenever all rows have been tried. It ends only by throwing. */
  async *#poll({ reports = true } = {}) {
    const deadline = now() + WAIT_SECONDS * 1000;
    for (;;) {
      /** @type {{ foreign: boolean, pending: boolean, refused: Row[], waiting: Row[] }} */
      const { foreign, pending, refused, waiting } = (await this.#relay.request('GET', '/outbox')).data;
      if (foreign) throw new Error('The outbox belongs to another wrs. Give the tests a database of their own.');
      if (reports) this.#report([...refused, ...waiting.filter(lacksChannel)]);
      else for (const { key } of refused) this.#reported.add(key);
      if (!pending) yield waiting.filter((row) => !lacksChannel(row));
      if (now() > deadline) {
        throw new Error(`The outbox still has rows after ${WAIT_SECONDS} seconds.${describe(waiting)}`);
      }
      await sleep(POLL_SECONDS);
    }
  }

  /** @param {Row[]} rows */
  #report(rows) {
    const unreported = rows.filter(({ key }) => !this.#reported.has(key));
    for (const { key } of unreported) this.#reported.add(key);
    if (unreported.length) throw new Error(`wrs cannot forward these rows of the outbox:${describe(unreported)}`);
  }
}
