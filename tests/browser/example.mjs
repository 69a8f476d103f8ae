// Starts an example with the command that the manual gives for it.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { eventually } from './browser.mjs';
import { BINARY } from './node_of_wrs.mjs';
import { PATIENCE_MS } from './users.mjs';

const root = fileURLToPath(new URL('../../', import.meta.url));

// `heading` names a section of examples/README.md, and `block` counts its shell commands from 0. Returns a function that waits for a pattern
// in the output. The example ends with the test.
export function startExample(t, heading, env, block = 0) {
  const section = readFileSync(`${root}examples/README.md`, 'utf8').split(/^## /m).find((part) => part.startsWith(`${heading}\n`));
  const [, command] = [...section.matchAll(/^```sh\n([^]*?)^```/gm)][block];
  const inherited = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('WRS_')));
  const child = spawn('bash', ['--norc', '-euc', command], { cwd: root, env: { ...inherited, WRS_BIN: resolve(BINARY), ...env }, detached: true });
  let output = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => { output += chunk; });
  let hasEnded = false;
  const closed = once(child, 'close').then(() => { hasEnded = true; });
  t.after(async () => {
    try { process.kill(-child.pid, 'SIGKILL'); } catch { /* All have ended. */ }
    await closed;
  });
  return async (pattern) => {
    await eventually(() => pattern.test(output) || hasEnded || output, true, 2 * PATIENCE_MS);
    assert.match(output, pattern);
    return pattern.exec(output);
  };
}

export const ON_RELAYS = 'Three relays behind a load balancer';

// An example's two configurations may differ only in where the channels are stored.
export function assertOnlyStorageDiffers(example) {
  const read = (file, storage) => readFileSync(`${root}examples/${example}/${file}`, 'utf8').split('\n').slice(1).filter((line) => !storage.test(line));
  assert.deepEqual(read('relays/wrs.toml', /^(engine|shared) = /), read('wrs.toml', /^durable = /));
}
