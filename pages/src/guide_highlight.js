// Syntax highlighting for the manual's examples: comments, strings, keywords, names and numbers. It only wraps text in
// spans, so a block in an unknown language stays as it is and copying returns the original text.

const STRING = /"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'/;
const NUMBER = /(?<![\w.:-])-?\d+(?![\w.:-])/;
const HASH_COMMENT = /(?<!\S)#.*/;
const keywords = (list) => new RegExp(`\\b(?:${list.replaceAll(' ', '|')})\\b`);

const C_LIKE = {
  comment: /(?<!\S)\/\/.*/,
  string: new RegExp(`${STRING.source}|\`[^\`]*\``),
  keyword: keywords('async await class const defer else false for from func function if import let new nil null package return static true using var void while'),
  number: NUMBER,
};
const CONFIG = { comment: HASH_COMMENT, string: STRING, name: /(?<=^[ -]*)[\w[][\w./\]-]*/, number: NUMBER };
// For each language, the pattern of each kind of token. The first match wins.
const GRAMMARS = new Map([
  ['sh', { comment: HASH_COMMENT, string: /"(?:\\.|[^"\\])*"|'[^']*'/, name: /\$\{?[\w!]+\}?|\b[A-Z_]+(?==)/, keyword: /(?<=^|\| |\$\()[a-z][\w/.-]*/ }],
  ['json', { name: /"[^"\n]*"(?=:)/, string: STRING, keyword: keywords('true false null'), number: NUMBER }],
  ['python', { comment: HASH_COMMENT, string: STRING, keyword: keywords('None as async await break class def else except for from if import in raise return try while with'), number: NUMBER }],
  ['sql', { string: STRING, keyword: /\b[A-Z]{2,}\b/, number: NUMBER }],
  ['http', { keyword: /^[A-Z]+(?= )/, name: /^[\w-]+(?=:)/ }],
  ...['js', 'mjs', 'jsx', 'ts', 'tsx', 'html', 'vue', 'svelte', 'php', 'go', 'csharp', 'cpp'].map((language) => [language, C_LIKE]),
  ...['yaml', 'toml', 'ini', 'nginx', 'caddy', 'haproxy'].map((language) => [language, CONFIG]),
]);

/** @param {HTMLElement} code A code block with `data-language`. */
function highlight(code) {
  const grammar = GRAMMARS.get(code.dataset.language);
  if (!grammar) return;
  const tokens = new RegExp(Object.entries(grammar).map(([kind, pattern]) => `(?<${kind}>${pattern.source})`).join('|'), 'gm');
  const text = code.textContent;
  code.replaceChildren();
  let end = 0;
  for (const match of text.matchAll(tokens)) {
    const span = document.createElement('span');
    span.className = Object.keys(grammar).find((kind) => match.groups[kind] !== undefined);
    span.textContent = match[0];
    code.append(text.slice(end, match.index), span);
    end = match.index + match[0].length;
  }
  code.append(text.slice(end));
}

