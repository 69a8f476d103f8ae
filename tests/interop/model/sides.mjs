// Loads the clients under test, and says what a plan may ask of them.

import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { WebSocket } from 'ws';
import { createClientOn } from './released_store.mjs';

// Node.js 20 has no WebSocket. This one would throw an error that has no listener, and the released clients add none.
globalThis.WebSocket = class extends WebSocket {
  constructor(url, protocols) {
    super(url, protocols);
    this.on('error', () => {});
  }
};

/**
 * The release 12afee6 makes no promise about these features:
 * - `views`: a view resumes from its cursor, and is independent of other views.
 * - `users`: nothing passes from one user to another.
 * - `reruns`: a stream has several writers, loses messages, or belongs to a retried dead letter.
 * - `records`: a retry is recognized however much else has been published. The server must have this too.
 * - `events` and `live`: the methods of these names.
 */
const CLIENT_FEATURES = ['views', 'users', 'reruns', 'events', 'live'];

/** @param {'clients' | 'server' | undefined} released The side that is that release. */
export function featuresOf(released) {
  if (released === 'clients') return new Set();
  return new Set(released === 'server' ? CLIENT_FEATURES : [...CLIENT_FEATURES, 'records']);
}

/** @param {string} directory `clients` of this checkout, of a release or of a mutant. */
export async function loadClients(directory) {
  const load = (path) => import(pathToFileURL(join(directory, 'js', path)));
  const hasStore = existsSync(join(directory, 'js/store'));
  const createClient = hasStore ? (await load('store/index.js')).createClient : createClientOn((await load('react/relay-store.js')).RelayStore);
  const { Relay, signToken } = await load('backend/index.js');
  const { preferTransport } = await load('src/preferred-transport.js');
  return { createClient, Relay, signToken, preferTransport, join: (await load('src/index.js')).join };
}
