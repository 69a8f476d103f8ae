// Random ids that differ between the copies of a memory snapshot.
//
// The state of Node.js's own generator is in the snapshot, so all copies would draw the same ids. The kernel's is reseeded at a restore.
import { randomBytes } from 'node:crypto';
import { closeSync, openSync, readSync } from 'node:fs';

/** Returns `size` random bytes as Base64url. @param {number} size */
export function randomId(size) {
  const bytes = randomBytes(size);
  if (process.platform !== 'win32') overwriteFromKernel(bytes);
  return bytes.toString('base64url');
}

/** @param {Buffer} bytes */
function overwriteFromKernel(bytes) {
  let device;
  try {
    device = openSync('/dev/urandom', 'r');
    readSync(device, bytes);
  } catch {
    // A sandbox can lack the device. The bytes are still random there, except across snapshots.
  } finally {
    if (device !== undefined) closeSync(device);
  }
}
