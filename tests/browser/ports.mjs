// Ports for servers that must know them before they start.

import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { createServer } from 'node:net';

// Below the ports that the system assigns, so no other socket gets one between the check and its server's start.
const [FIRST_PORT, LAST_PORT] = [28_000, 32_000];
const ATTEMPTS_MAX = LAST_PORT - FIRST_PORT;

let next = randomInt(FIRST_PORT, LAST_PORT);

// Other test processes choose from the same range. A UDP socket with the same number is the lock that keeps them away from a port
// while its server starts or restarts. It is held until this process exits.
async function reserve(port) {
  const lock = createSocket('udp4').unref().bind(port, '127.0.0.1');
  const isReserved = await once(lock, 'listening').then(() => true, () => false);
  if (!isReserved) lock.close();
  return isReserved;
}

// Returns another port at each call, which no other running process has got.
export async function freePort() {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
    const port = next;
    next = next === LAST_PORT ? FIRST_PORT : next + 1;
    if (!await reserve(port)) continue;
    const listener = createServer().listen(port, '127.0.0.1');
    if (await once(listener, 'listening').catch(() => false)) {
      await once(listener.close(), 'close');
      return port;
    }
  }
  throw new Error(`${ATTEMPTS_MAX} ports in a row are in use`);
}
