// The entry point `wrs-client/store`: views of channels for any framework. types.d.ts documents it.
//
// A `Client` has one `Session` per user, with one `SharedSubscription` per channel. Each view has a `Subscriber`, which owns its cursor,
// and a projection (messages, presence, stream or live), which turns events into its snapshot.
import { Client } from './client.js';
import { LiveProjection } from './live.js';
import { MessagesProjection } from './messages.js';
import { PresenceProjection } from './presence.js';
import { StreamProjection } from './stream.js';
import { createView } from './view.js';

/** @import * as Declared from './types.js' */
/** @typedef {string | null | undefined} Channel */

/** @type {typeof Declared.createClient} */
export function createClient(options) {
  const client = new Client(options);
  /** @type {Record<'channel' | 'presence' | 'stream' | 'live', (channel: Channel, options?: any) => any>} */
  const views = {
    channel: (channel, viewOptions = {}) =>
      createView(client, channel, (host) => new MessagesProjection(host, viewOptions)),
    presence: (channel) => createView(client, channel, (host) => new PresenceProjection(host)),
    stream: (channel) => createView(client, channel, (host) => new StreamProjection(host)),
    live: (channel, viewOptions) => createView(client, channel, (host) => new LiveProjection(host, viewOptions)),
  };
  return Object.assign(client.expose(), views);
}
