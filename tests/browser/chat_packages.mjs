// Copies of the npm package for the chat's tests. The route imports `ai`, so each copy is placed beside one version of that SDK.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { PACKAGES } from './agent.mjs';
import { ROOT } from './installed.mjs';

const LAST_RELEASE = readFileSync(join(ROOT, 'tests/released/RELEASES'), 'utf8').trim().split('\n').at(-1);

const parent = mkdtempSync(join(tmpdir(), 'wrs-chat-'));
process.on('exit', () => rmSync(parent, { recursive: true }));

/** Imports `wrs-client/ai/server`. Each edit has a file, its text, and the replacement. */
export function importServer(version, edits = []) {
  const folder = mkdtempSync(join(parent, 'server-'));
  for (const name of ['ai', 'package.json']) cpSync(join(ROOT, 'clients/js', name), join(folder, name), { recursive: true });
  for (const name of ['backend', 'src']) symlinkSync(join(ROOT, 'clients/js', name), join(folder, name));
  mkdirSync(join(folder, 'node_modules'));
  symlinkSync(join(ROOT, 'tests/browser/node_modules', PACKAGES[version].ai), join(folder, 'node_modules/ai'));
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

/** Imports the transport and the route of the last release. */
export async function importReleasedChat() {
  const folder = mkdtempSync(join(parent, 'released-'));
  const input = execFileSync('git', ['archive', `${LAST_RELEASE}:clients/js`, 'ai', 'backend', 'src', 'package.json'], { cwd: ROOT });
  execFileSync('tar', ['-x', '-C', folder], { input });
  mkdirSync(join(folder, 'node_modules'));
  symlinkSync(join(ROOT, 'tests/browser/node_modules/ai'), join(folder, 'node_modules/ai'));
  return { ...await import(pathToFileURL(join(folder, 'ai/index.js'))), ...await import(pathToFileURL(join(folder, 'ai/server/index.js'))) };
}
