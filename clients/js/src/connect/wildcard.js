// A subscription to a pattern. It has no cursor. With `since: -1`, each snapshot brings `latest` up to date.
import { fireUnlessClosed, markOpen, messageEvent } from '../events.js';
import { Subscription, eventFieldsOf } from './subscription.js';

export class Wildcard extends Subscription {
  /** The entries of `latest` that the current snapshot has not confirmed. @type {Set<string>} */
  #stale = new Set();
  #hasOpened = false;

  /** @param {string} name @param {import('../internal.js').Fields} fields */
  handle(name, fields) {
    const { channel, cursor, truncated } = fields;
    if (!name) {
      this.#stale.delete(channel);
      // A snapshot repeats the values that have not changed.
      if (cursor && this.latest.get(channel)?.lastEventId === cursor) return;
      const event = messageEvent(eventFieldsOf(fields));
      // Without snapshots, nothing would remove the entries of deleted channels.
      if (cursor && this.since() === '-1') this.latest.set(channel, event);
      this.dispatchEvent(event);
    } else if (name === 'open' || name === 'gap') {
      const isGap = this.#hasOpened;
      this.#hasOpened = true;
      this.#stale = new Set(this.latest.keys());
      markOpen(this, { evicted: 0 });
      if (isGap) fireUnlessClosed(this, 'gap', { lost: null });
    } else if (name === 'removed') {
      this.#remove(channel);
    } else if (name === 'synced') {
      if (!truncated) for (const stale of this.#stale) this.#remove(stale);
      fireUnlessClosed(this, name, { truncated });
    }
  }

  /** @param {string} channel */
  #remove(channel) {
    this.#stale.delete(channel);
    this.latest.delete(channel);
    fireUnlessClosed(this, 'removed', { channel });
  }
}
