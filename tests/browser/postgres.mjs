// A private PostgreSQL server on a loopback port, whose superuser `postgres` is admitted with any password.

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chownSync, globSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { freePort } from './ports.mjs';

const NOBODY = 65534;

/** @param {string} name Debian keeps the server's programs out of PATH. */
const program = (name) => globSync(`/usr/lib/postgresql/*/bin/${name}`).sort().at(-1) ?? name;

/** `stop` also removes its files, and can be called again. */
export async function startPostgres() {
  const [folder, port] = [mkdtempSync(join(tmpdir(), 'wrs-postgres-')), await freePort()];
  // PostgreSQL refuses to run as root.
  const options = { cwd: folder, ...process.getuid() === 0 && { uid: NOBODY, gid: NOBODY } };
  if (options.uid) chownSync(folder, NOBODY, NOBODY);
  const run = (name, ...args) => promisify(execFile)(program(name), args, options);
  await run('initdb', '--username=postgres', '--auth=trust', '--encoding=UTF8', '--no-locale', '--no-sync', folder);
  const child = spawn(program('postgres'), ['-D', folder, '-k', folder, `--port=${port}`, '--listen_addresses=127.0.0.1', '--fsync=off'], options);
  const exited = once(child, 'exit');
  const stop = async () => {
    child.kill('SIGQUIT');
    await exited;
    rmSync(folder, { recursive: true, force: true });
  };
  let said = '';
  await new Promise((resolve, reject) => {
    child.stderr.on('data', (text) => { if ((said += text).includes('ready to accept connections')) resolve(); });
    exited.then(() => reject(new Error(`PostgreSQL has not started: ${said}`)), reject);
  });
  const url = `postgres://postgres@127.0.0.1:${port}/postgres?sslmode=disable`;
  return { port, url, stop, execute: (/** @type {string} */ sql) => run('psql', '--no-psqlrc', '--command', sql, url) };
}
