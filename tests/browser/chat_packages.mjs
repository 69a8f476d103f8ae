// Copies of the npm package for the chat's tests. The route imports `ai`, so each copy is placed beside one version of that SDK.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { transform } from 'esbuild';
import { PACKAGES } from './agent.mjs';
import { ROOT } from './installed.mjs';

// The release whose guide had a route to copy.
const RELEASE = '6f57215';
const ROUTE_RELEASES = { 0.6: '4a74399', 0.7: 'ecce06d', 0.8: 'cf99715', 0.9: 'de18165', '0.10': '7de11ec' };

const parent = mkdtempSync(join(tmpdir(), 'wrs-chat-'));
process.on('exit', () => rmSync(parent, { recursive: true }));
const git = (...args) => execFileSync('git', args, { cwd: ROOT });

/** Imports `wrs-client/ai/server`. Each edit has a file, its text, and the replacement. `sdk` is the package that it imports as `ai`. */
export function importServer(version, edits = [], sdk = PACKAGES[version].ai) {
  const folder = mkdtempSync(join(parent, 'server-'));
  for (const name of ['ai', 'package.json']) cpSync(join(ROOT, 'clients/js', name), join(folder, name), { recursive: true });
  symlinkSync(join(ROOT, 'clients/js/backend'), join(folder, 'backend'));
  mkdirSync(join(folder, 'node_modules'));
  symlinkSync(join(ROOT, 'tests/browser/node_modules', sdk), join(folder, 'node_modules/ai'));
  for (const [file, text, replacement] of edits) {
    const path = join(folder, 'ai/server', file);
    const pieces = readFileSync(path, 'utf8').split(text);
    assert.equal(pieces.length, 2, `${file} must have this text once: ${text}`);
    writeFileSync(path, pieces.join(replacement));
  }
  return import(pathToFileURL(join(folder, 'ai/server/index.js')));
}

/** For programs outside this folder, which cannot resolve its packages. */
export const importSdk = (version) => import(PACKAGES[version].ai);

export async function importReleasedTransport() {
  const folder = mkdtempSync(join(parent, 'released-'));
  execFileSync('tar', ['-x', '-C', folder], { input: git('archive', `${RELEASE}:clients/js`, 'ai', 'package.json') });
  return (await import(pathToFileURL(join(folder, 'ai/index.js')))).chatTransport;
}

/** Imports the transport and the route of a release with `chatRoute`. */
export async function importReleasedChat(release) {
  const folder = mkdtempSync(join(parent, 'released-'));
  execFileSync('tar', ['-x', '-C', folder], { input: git('archive', `${ROUTE_RELEASES[release]}:clients/js`, 'ai', 'backend', 'src', 'package.json') });
  mkdirSync(join(folder, 'node_modules'));
  symlinkSync(join(ROOT, 'tests/browser/node_modules/ai'), join(folder, 'node_modules/ai'));
  return { ...await import(pathToFileURL(join(folder, 'ai/index.js'))), ...await import(pathToFileURL(join(folder, 'ai/server/index.js'))) };
}

/** Returns a function that creates the route of the released guide from `{ relay, currentUser, runAgent, table }`. */
export async function importReleasedRoute() {
  const [, sample] = /api\/chat\/route\.ts\n([^]*?)```/.exec(git('show', `${RELEASE}:docs/guide-stream.md`).toString());
  const { code } = await transform(sample.replace(/^(import|const table) .*|^export /gm, ''), { loader: 'ts' });
  return new Function('{ relay, currentUser, runAgent, table }', `${code}\nreturn { GET, POST, DELETE };`);
}
