// The browser client, which servers serve as `/wrs.js`. It falls back to HTTP, and reconnects and resumes automatically.
//
// `join/` is one channel with a WebSocket-like API. `connect/` is many subscriptions on one connection. Both are built from the same
// parts: a `Link` keeps one transport open, an `Inbox` delivers a channel's messages, and a `SendQueue` publishes them.
//
// Invariant: on a channel with a history, every message is delivered once and in order, and every published message is stored once
// and in order, across any connection failures.
//
// After a change, run `npm run build` in `clients/js` to update the bundle that servers embed.
import { Connection } from './connect/connection.js';
import { Channel } from './join/channel.js';

export { segment } from './segments.js';

/** @type {typeof import('../wrs.d.ts').join} */
export const join = (urls, options = {}) => new Channel(urls, options);

/** @type {typeof import('../wrs.d.ts').connect} */
export const connect = (urls, options = {}) => new Connection(urls, options);
