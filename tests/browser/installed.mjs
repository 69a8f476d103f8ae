// A project outside the checkout that has installed the npm package from its built file.

import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';

export const ROOT = fileURLToPath(new URL('../../', import.meta.url));
const COMMAND_MS_MAX = 180000;

// The project's other dependencies are links to those that the tests have installed.
const LINKED = {
  'tests/browser': ['react', 'react-dom', 'react-refresh'],
  'clients/js': ['@types/node', '@types/react'],
};

// `extra` names further dependencies of these tests.
export function createProject(extra = []) {
  const parent = mkdtempSync(join(tmpdir(), 'wrs-project-'));
  const [copy, folder] = [join(parent, 'checkout'), join(parent, 'project')];
  const run = (command, ...args) => {
    try {
      return execFileSync(command, args, { cwd: folder, encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'], timeout: COMMAND_MS_MAX });
    } catch (error) {
      throw new Error(`${error.message}\n${error.stdout}`);
    }
  };
  const write = (name, text) => writeFileSync(join(folder, name), text);
  const link = (source, target) => {
    mkdirSync(dirname(target), { recursive: true });
    symlinkSync(join(ROOT, source), target);
  };

  // `npm pack` writes into its folder, and test files run concurrently.
  const filter = (path) => !/clients\/js\/(node_modules|cjs|wrs\.js|wrs-store\.js)$/.test(path);
  for (const path of ['clients/js', 'pages/src/wrs.min.js']) cpSync(join(ROOT, path), join(copy, path), { recursive: true, filter });
  link('clients/js/node_modules', join(copy, 'clients/js/node_modules'));
  mkdirSync(folder);
  write('package.json', '{}');
  const [{ filename, files }] = JSON.parse(run('npm', 'pack', '--json', join(copy, 'clients/js')));
  rmSync(copy, { recursive: true });
  run('npm', 'install', '--offline', '--no-audit', '--no-fund', `./${filename}`);
  for (const [owner, names] of Object.entries(LINKED)) {
    for (const name of names) link(`${owner}/node_modules/${name}`, join(folder, 'node_modules', name));
  }
  for (const name of extra) link(`tests/browser/node_modules/${name}`, join(folder, 'node_modules', name));

  return {
    folder,
    files: files.map(({ path }) => path),
    run,
    write,
    // Bundles a page with React's development build.
    async bundle(contents) {
      const stdin = { contents, loader: 'tsx', resolveDir: folder };
      return (await build({ stdin, bundle: true, format: 'esm', jsx: 'automatic', write: false })).outputFiles[0].text;
    },
    remove: () => rmSync(parent, { recursive: true }),
  };
}
