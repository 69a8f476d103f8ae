// The code blocks of the README and the manual.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

// The text of a file, or of the section with this heading. `file` is relative to the repository's root.
export function section(file, heading) {
  const whole = readFileSync(new URL(`../../${file}`, import.meta.url), 'utf8');
  const text = heading ? whole.split(/^##+ /m).find((part) => part.startsWith(`${heading}\n`)) : whole;
  assert.ok(text, `${file} has no section "${heading}"`);
  return text;
}

export function snippets(file, heading) {
  return [...section(file, heading).matchAll(/^```(\w+)\n([^]*?)^```/gm)].map(([, language, text]) => ({ language, text }));
}
