// Bundles the client and the console into the files that servers embed, so that building a server needs no JavaScript tools.
// With --check, fails if one of those files is out of date instead.
import { readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { buildSync } from 'esbuild';

const pages = new URL('../../pages/src/', import.meta.url);
const bundle = (entry, options) =>
  buildSync({
    entryPoints: [fileURLToPath(entry)],
    bundle: true,
    minify: true,
    target: 'es2022',
    write: false,
    ...options,
  }).outputFiles[0].text;
// The exports keep their names inside the module too, for programs that append their own code to the script.
const withNamedExports = (code) =>
  code.replace(/export\{([^}]*)\};\n$/, (_, list) => `export const ${list.replace(/([\w$]+) as (\w+)/g, '$2=$1')};\n`);
// Long property names that only the client's own modules use. Every page loads wrs.js, so its size has a limit.
const INTERNAL = [
  'acceptUser',
  'beginClose',
  'canRenew',
  'findMatch',
  'forgetIf',
  'hasEnded',
  'isConfirmed',
  'isDeduplicated',
  'isExpected',
  'isHttp',
  'isPassive',
  'maxInFlight',
  'mayReturn',
  'mayUpgrade',
  'mustSplit',
  'needsToken',
  'nextToken',
  'onEmpty',
  'quota',
  'requested',
  'resendState',
  'resetBackoff',
  'sentAt',
  'sequencer',
  'tokenAcceptedAt',
  'wakeWaiters',
];
const mangleProps = new RegExp(`^(${INTERNAL.join('|')})$`);
const outputs = {
  'wrs.min.js': withNamedExports(bundle(new URL('src/index.js', import.meta.url), { format: 'esm', mangleProps })),
  // The page's content security policy allows a single script.
  'console.min.js': bundle(new URL('console/main.js', pages), { format: 'iife' }),
  'session.min.js': bundle(new URL('console/shared_session.js', pages), { format: 'iife', globalName: 'session' }),
};

for (const [name, code] of Object.entries(outputs)) {
  if (!process.argv.includes('--check')) {
    writeFileSync(new URL(name, pages), code);
  } else if (readFileSync(new URL(name, pages), 'utf8') !== code) {
    console.error(`pages/src/${name} is out of date. Run \`npm run build\` in clients/js.`);
    process.exitCode = 1;
  }
}
