// Ports for servers that must know them before they start.

import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:net';

// Below the ports that the system assigns, so no other socket gets one between the check and its server's  start.
const [FIRST_PORT, LAST_PORT] = [28_000, 32_000];
const ATTEMPTS_MAX = 100;

let next = randomInt(FIRST_PORT, LAST_PORT);

// Returns another port at each call.
export async function freePort() {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
    const port = next;
    next = next === LAST_PORT ? FIRST_PORT : next + 1;
    const listener = createServer().listen(port, '127.0.0.1');
    if (await once(listener, 'listening').catch(() => false)) {
      await once(listener.close(), 'close');
      return port;
    }
  }
  throw new Error(`${ATTEMPTS_MAX} ports in a row are in use`);
}
