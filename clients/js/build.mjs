// Minifies the client and the console into the files that servers embed, so that building a server needs no JavaScript tools.
// With --check, fails if one of those files is out of date instead.
import { readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { buildSync, transformSync } from 'esbuild';

const pages = new URL('../../core/src/web/', import.meta.url);
const options = { minify: true, target: 'es2022' };
const bundle = (entry, globalName) => (
  buildSync({ ...options, entryPoints: [fileURLToPath(new URL(entry, pages))], globalName, bundle: true, format: 'iife', write: false }).outputFiles[0].text);
// The exports keep their names inside the module too, for programs that append their own code to the script.
const withNamedExports = (code) => code.replace(/export\{([^}]*)\};\n$/, (_, list) => `export const ${list.replace(/([\w$]+) as (\w+)/g, '$2=$1')};\n`);
const outputs = {
  'wrs.min.js': withNamedExports(transformSync(readFileSync(new URL('wrs.js', pages), 'utf8'), { ...options, format: 'esm' }).code),
  // The page's content security policy allows a single script.
  'console.min.js': bundle('console/main.js'),
  'session.min.js': bundle('console/shared_session.js', 'session'),
};

for (const [name, code] of Object.entries(outputs)) {
  if (!process.argv.includes('--check')) {
    writeFileSync(new URL(name, pages), code);
  } else if (readFileSync(new URL(name, pages), 'utf8') !== code) {
    console.error(`core/src/web/${name} is out of date. Run \`npm run build\` in clients/js.`);
    process.exitCode = 1;
  }
}
