// Writes the generated files of the npm package: `cjs/`, a CommonJS copy of every entry point for `require`, and `wrs.js` and
// `wrs-store.js`, the browser client and the store as one file each. `import` uses the sources directly.
import { execSync } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

const FOLDERS = ['src', 'ai', 'backend', 'react', 'store', 'stream', 'testing'];

process.chdir(import.meta.dirname);
// `npm pack` must work in a fresh checkout. Its standard output is the name of the package, so nothing else may go there.
if (!existsSync('node_modules/esbuild')) {
  execSync('npm ci --include=dev --no-dry-run --no-audit --no-fund', { stdio: ['ignore', 2, 2] });
}
const { buildSync, transformSync } = await import('esbuild');

function toCommonJs(code) {
  const url = code.includes('import.meta.url')
    ? "const importMetaUrl = require('node:url').pathToFileURL(__filename).href;\n"
    : '';
  return transformSync(url + code, { format: 'cjs', target: 'es2022', define: { 'import.meta.url': 'importMetaUrl' } })
    .code;
}

// Files are converted one by one, so that the entry points share their classes. TypeScript reads the copied types as CommonJS too.
rmSync('cjs', { recursive: true, force: true });
const files = FOLDERS.filter(existsSync).flatMap((folder) =>
  readdirSync(folder, { recursive: true }).map((name) => join(folder, name)),
);
for (const file of ['wrs.d.ts', ...files].filter((name) => /\.(js|d\.ts)$/.test(name))) {
  const [code, target] = [readFileSync(file, 'utf8'), join('cjs', file)];
  mkdirSync(dirname(target), { recursive: true });
  writeFileSync(target, file.endsWith('.js') ? toCommonJs(code) : code);
}
writeFileSync('cjs/package.json', '{ "type": "commonjs" }\n');
cpSync('../../pages/src/wrs.min.js', 'wrs.js');
buildSync({
  entryPoints: ['store/index.js'],
  outfile: 'wrs-store.js',
  bundle: true,
  minify: true,
  format: 'esm',
  target: 'es2022',
  logLevel: 'warning',
});
