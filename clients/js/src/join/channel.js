// The result of `join`: one channel with a WebSocket-like API.
import { EchoFilter } from '../echo-filter.js';
import { endpointsOf } from '../endpoint.js';
import { STREAM_CLOSED } from '../errors.js';
import { CLOSING, Emitter } from '../events.js';
import { Inbox } from '../inbox.js';
import { Link } from '../link.js';
import { blobOf, sizeOf } from '../payload.js';
import { checkChannelUrl } from '../segments.js';
import { Sender } from './sender.js';
import { transports } from './transports.js';

/** @import { Fields, Urls } from '../internal.js' */

export class Channel extends Emitter {
  evicted = 0;
  /** Whether the channel stores messages. A send-only client has no cursor that would show it. */
  #hasHistory = false;
  #inbox;
  #link;
  #sender;

  /** @param {Urls} urls @param {import('../../wrs.d.ts').Options} options */
  constructor(urls, { token, since, echo, confirm = true }) {
    super('message', 'gap');
    [urls].flat().forEach(checkChannelUrl);
    const endpoints = endpointsOf(urls, { token, echo });
    const skipsOwn = endpoints.some(({ query }) => /(^|&)echo=(false|no|off|0)(&|$)/i.test(query));
    /** @type {EchoFilter<string | Blob>} */
    const echoes = new EchoFilter(({ size }, { cursor, data }) => cursor && sizeOf(data) === size);
    const inbox = (this.#inbox = new Inbox(this, since, echoes, true));
    const link = (this.#link = new Link({
      target: this,
      endpoints,
      transports,
      context: () => inbox,
      onEvent: (name, fields) => this.#handle(name, fields),
      // The channel no longer exists, or this client is not authorized.
      isFinal: (code) => code >= 4400,
      // Without a history, switching could lose messages.
      mayUpgrade: () => inbox.position,
      isIdle: /** @returns {boolean} */ () => this.#sender.isIdle,
    }));
    this.#sender = new Sender({
      target: this,
      link,
      inbox,
      echoes: skipsOwn ? echoes : null,
      hasHistory: () => this.#hasHistory,
      confirm,
    });
    link.connect();
  }

  get cursor() {
    return this.#inbox.cursor;
  }

  set cursor(cursor) {
    this.#inbox.cursor = cursor;
  }

  get bufferedAmount() {
    return this.#sender.bufferedAmount;
  }

  /** @param {string | ArrayBuffer | ArrayBufferView<ArrayBuffer> | Blob} data */
  send(data) {
    if (this.readyState >= CLOSING) throw new Error('The channel is closed.');
    this.#sender.send(blobOf(data) ?? String(data));
  }

  close(code = 1000, reason = '') {
    if (this.readyState >= CLOSING) return;
    // Queued messages are sent first, provided that the next attempt succeeds.
    this.#link.beginClose(code, reason);
    if (this.#sender.isIdle) this.#link.end();
  }

  /** @param {string} name @param {Fields} fields */
  #handle(name, fields) {
    if (name === 'open') {
      this.#hasHistory ||= Boolean(fields.cursor || fields.history);
      this.#inbox.onOpen(fields);
    } else if (name === 'message') {
      this.#inbox.onMessage(fields);
    } else if (name === 'gap') {
      this.#inbox.onGap({ lost: fields.lost });
    } else if (fields.code === STREAM_CLOSED) {
      this.#inbox.flush();
    }
  }
}
