// Minifies the client into the file that servers embed, so that building a server needs no JavaScript tools.
// With --check, fails if that file is out of date instead.
import { readFileSync, writeFileSync } from 'node:fs';
import { transformSync } from 'esbuild';

const source = new URL('../../core/src/pages/wrs.js', import.meta.url);
const output = new URL('wrs.min.js', source);
const { code } = transformSync(readFileSync(source, 'utf8'), { minify: true, format: 'esm', target: 'es2022' });

if (!process.argv.includes('--check')) {
  writeFileSync(output, code);
} else if (readFileSync(output, 'utf8') !== code) {
  console.error('core/src/pages/wrs.min.js is out of date. Run `npm run build` in clients/js.');
  process.exitCode = 1;
}
