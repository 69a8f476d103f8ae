// Loads the clients under test.

import { join } from 'node:path';
import { pathToFileURL } from 'node:url';

/** @param {string} directory `clients` of this checkout, of a release or of a mutant. */
export async function loadClients(directory) {
  const load = (path) => import(pathToFileURL(join(directory, 'js', path)));
  const { createClient } = await load('store/index.js');
  const { Relay, signToken } = await load('backend/index.js');
  const { preferTransport } = await load('src/preferred-transport.js');
  return { createClient, Relay, signToken, preferTransport, join: (await load('src/index.js')).join };
}
