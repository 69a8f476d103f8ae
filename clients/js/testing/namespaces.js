// Reduces a wrs.toml to its namespaces, so that a test server with a production file reaches no seed, engine or bridge.
//
// This only finds where statements end. The server parses the result, whose lines keep their numbers.
import { readFile } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';

// A comment, one of TOML's four kinds of string, a bare word, blanks, or any other character.
const TOKEN = /#[^\r\n]*|"""(?:\\[^]|[^\\])*?"{3,5}|'''[^]*?'{3,5}|"(?:\\.|[^"\\\n])*"|'[^'\n]*'|[\w-]+|[ \t]+|[^]/g;

const isSignificant = (/** @type {string} */ token) => !/^[#\s]/.test(token);
const unquote = (token = '') => token.replace(/^("""|'''|"|')\r?\n?([^]*)\1$/, '$2');

/** The tokens of each statement, up to and including its last line break. @param {string} text */
function* statements(text) {
  /** @type {string[]} */
  let tokens = [];
  let depth = 0;
  for (const [token] of text.matchAll(TOKEN)) {
    tokens.push(token);
    if (token === '[' || token === '{') depth += 1;
    else if (token === ']' || token === '}') depth -= 1;
    if (token === '\n' && depth <= 0) {
      yield tokens;
      [tokens, depth] = [[], 0];
    }
  }
  yield tokens;
}

/** A shared namespace needs an engine. Without the field, its histories are in memory. @param {string[]} tokens */
function withoutSharing(tokens) {
  let [key, operator] = ['', ''];
  return tokens.map((token) => {
    if (!isSignificant(token)) return token;
    const isShared = token === 'true' && unquote(key) === 'shared' && (operator === '=' || operator === ':');
    [key, operator] = [operator, token];
    return isShared ? 'false' : token;
  }).join('');
}

/** Reads the encodings that the server reads. @param {string} path */
async function readText(path) {
  const bytes = await readFile(path);
  const encoding = { fffe: 'utf-16le', feff: 'utf-16be' }[bytes.toString('hex', 0, 2)];
  return new TextDecoder(encoding).decode(bytes);
}

/**
 * Returns the reduced file, and the JSON of the namespaces if the file has a string in place of tables.
 * @param {string} path @returns {Promise<{ toml: string, json?: string }>}
 */
export async function readNamespaces(path) {
  let toml = '';
  let json;
  let isInTable = false;
  for (const tokens of statements(await readText(path))) {
    const [key, operator, value = ''] = tokens.filter(isSignificant);
    // Only namespaces are tables, so everything after the first heading belongs to them.
    isInTable ||= key === '[';
    const isNamespaces = unquote(key) === 'namespaces';
    if (!isInTable && isNamespaces && operator === '=' && /^["']/.test(value)) {
      const text = value.startsWith('"') ? unquote(value).replace(/\\(["\\])/g, '$1') : unquote(value);
      const content = text.trimStart().startsWith('{') ? text : await readText(resolve(dirname(path), text));
      json = withoutSharing(content.match(TOKEN) ?? []);
    } else if (isInTable || isNamespaces || !isSetting(tokens)) {
      toml += withoutSharing(tokens);
      continue;
    }
    toml += tokens.join('').replace(/[^\n]/g, '');
  }
  return { toml, json };
}

/** What is not a well-formed setting stays in the file, so that the server reports it. @param {string[]} tokens */
function isSetting(tokens) {
  const count = (/** @type {string} */ characters) => tokens.filter((token) => token.length === 1 && characters.includes(token)).length;
  return tokens.filter(isSignificant)[1] === '=' && count('[{') === count(']}') && !/\r(?!\n)/.test(tokens.join(''));
}
