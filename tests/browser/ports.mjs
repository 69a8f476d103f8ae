// Ports for servers that must know them before they start.

import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { createServer } from 'node:net';

// Below the ports that the system assigns, so no other socket gets one between the check and its server's start.
const [FIRST_PORT, LAST_PORT] = [28_000, 32_000];
const ATTEMPTS_MAX = 1_000;

// Other test processes choose from the same range. A UDP socket with the same number is the lock that keeps them away from a port
// while its server starts or restarts. It is held until this process exits.
async function reserve(port) {
  const lock = createSocket('udp4').unref().bind(port, '127.0.0.1');
  const isLocked = await once(lock, 'listening').then(() => true, () => false);
  if (!isLocked) {
    lock.close();
    return false;
  }
  const listener = createServer().listen(port, '127.0.0.1');
  const isFree = await once(listener, 'listening').then(() => true, () => false);
  if (isFree) await once(listener.close(), 'close');
  return isFree;
}

// Reserves the ports at these offsets from the returned one. No other call gets them, in this or another running process.
export async function freePortsAt(offsets) {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
    const first = randomInt(FIRST_PORT, LAST_PORT - Math.max(...offsets));
    const results = await Promise.all(offsets.map((offset) => reserve(first + offset)));
    if (results.every(Boolean)) return first;
  }
  throw new Error(`no free ports were found in ${ATTEMPTS_MAX} attempts`);
}

// Reserves consecutive ports, and returns the first.
export const freePorts = (count) => freePortsAt([...Array(count).keys()]);

export const freePort = () => freePorts(1);
