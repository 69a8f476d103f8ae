// The projection of `client.stream`: a `StreamReader` that lasts through pauses and new subscriptions.
import { StreamReader } from '../stream/reader.js';
import { CLOSED_BY_CLIENT } from './health.js';

/** @import { Fields } from '../src/internal.js' */
/** @import { Subscription } from '../wrs.js' */
/** @import { Projection, ProjectionHost } from './internal.js' */

/** @implements {Projection} */
export class StreamProjection {
  since = 'all';
  endsWithChannel = true;
  #reader;
  /** Whether the reader has ended because of a refusal or `close()`, which says nothing about the stream. */
  #wasCutOff = false;
  #host;

  /** @param {ProjectionHost} host */
  constructor(host) {
    this.#host = host;
    this.#reader = new StreamReader(host.invalidate);
  }

  get hasEnded() {
    return this.#reader.hasEnded;
  }

  /** @param {Fields} event @param {Subscription} subscription */
  handle(event, subscription) {
    if (this.hasEnded) return;
    this.#reader.handle(event, subscription);
    this.#wasCutOff =
      event.type === 'close' && (event.code === CLOSED_BY_CLIENT || this.#reader.view.status === 'failed');
  }

  snapshot() {
    return this.#reader.view;
  }

  pause() {
    this.#reader.pause();
  }

  reopen() {
    if (!this.#wasCutOff) return false;
    this.#wasCutOff = false;
    this.#reader = new StreamReader(this.#host.invalidate);
    return true;
  }
}
