// The code of the manual's guides, as the files that a reader ends up with.

import assert from 'node:assert/strict';
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { ROOT } from './installed.mjs';

// A block that is a file starts with a comment such as `# main.py` or `# Add to main.py`.
export const FILE = /^(?:#|\/\/) (Add to )?([\w/.]+\.\w+)\n/;
const COMPONENTS = ['Answer', 'Export', 'Auction', 'Inbox'];

// guide_agent.test.mjs runs these files, which need further packages.
const AGENT_FILE = /^web\/src\/(agent\.ts|store\.ts|worker\.ts|app\/agent\/|app\/api\/chat\/)/;

export const TSCONFIG = {
  compilerOptions: {
    target: 'es2022', module: 'esnext', moduleResolution: 'bundler', jsx: 'react-jsx', types: ['node'],
    strict: true, noEmit: true, skipLibCheck: true, paths: { '@/*': ['./src/*'] },
  },
  include: ['src'],
};

export function blocks(page, wanted) {
  const found = readFileSync(join(ROOT, `docs/${page}.md`), 'utf8').matchAll(/^```(\w+)\n([^]*?)^```/gm);
  return [...found].filter(([, language]) => wanted.test(language)).map(([, , text]) => text);
}

function edit(path, change) {
  const before = readFileSync(path, 'utf8');
  assert.notEqual(change(before), before, path);
  writeFileSync(path, change(before));
}

// `adapt` receives the name and the text of each block. It returns the text to write, or null to skip the block.
export function writeFiles(folder, adapt) {
  for (const page of ['guide-chat', 'guide-stream', 'guide-job', 'guide-tasks', 'guide-notify', 'testing']) {
    for (const block of blocks(page, page === 'testing' ? /python/ : /python|tsx?|js/)) assert.match(block, FILE, 'every sample is a file');
    for (const block of blocks(page, /./).filter((text) => FILE.test(text))) {
      const [, isAddition, name] = FILE.exec(block);
      const text = adapt(name, block);
      if (text === null || AGENT_FILE.test(name)) continue;
      mkdirSync(dirname(join(folder, name)), { recursive: true });
      (isAddition ? appendFileSync : writeFileSync)(join(folder, name), text);
    }
  }
  const imports = COMPONENTS.map((name) => `import ${name} from './${name}';\n`).join('');
  const elements = COMPONENTS.map((name) => `<${name} />`).join('');
  edit(join(folder, 'web/src/App.tsx'), (text) => text.replace('import Chat', `${imports}$&`).replace('<Chat />', `$&${elements}`));
}

// Follows the instruction that each of these pages must have, because its code uses `segment`.
export function allowEscapes(folder, ...pages) {
  for (const page of pages) assert.match(readFileSync(join(ROOT, `docs/${page}.md`), 'utf8'), /set `escapes = true` at the top of `wrs.toml`/, page);
  edit(join(folder, 'wrs.toml'), (text) => `escapes = true\n${text}`);
}

// Makes the guides' changes to the file of `wrs init`.
export function editConfiguration(folder) {
  const path = join(folder, 'wrs.toml');
  allowEscapes(folder, 'guide-stream', 'guide-job', 'guide-tasks', 'guide-notify');
  edit(path, (text) => text.replace('[namespaces.room]\n', `$&${blocks('guide-chat', /toml/)[0]}`));
  edit(path, (text) => text.replace(/^queue = .*\n/m, blocks('guide-job', /toml/)[0]));
  edit(path, (text) => text.replace(/^\[namespaces\.user\]\n(.+\n)+/m, blocks('guide-notify', /toml/)[0]));
  appendFileSync(path, ['', blocks('guide-stream', /toml/)[0], ...blocks('guide-tasks', /toml/)].join('\n'));
}
