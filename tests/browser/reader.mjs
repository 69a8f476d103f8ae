// Follows guides as a reader does: in one directory, with one server and its data, and through all code blocks in their order.
// Only the ports are replaced, and the commands that install packages are left out. tests/interop/reader.py is the same for Python.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, mkdirSync, readFileSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { Relay } from '../../clients/js/backend/index.js';
import { eventually } from './browser.mjs';
import { ROOT } from './installed.mjs';
import { BINARY } from './node_of_wrs.mjs';
import { freePort } from './ports.mjs';
import { section, snippets } from './snippets.mjs';
import { PATIENCE_MS } from './users.mjs';

// A block that is a file starts with a comment such as `# main.py` or `# Add to main.py`.
export const FILE = /^(?:#|\/\/|--|<\?php \/\/|<!--) (Add to )?([\w/.]+\.\w+)(?: -->)?\n/;
const INSTALLATION = /^(\(cd web && )?(npm (create|init|install|pack) |npx create-|(\.venv\/bin\/)?pip install |python3 -m venv ).*\n/gm;
// A guide can ask for this setting in a block or in a sentence.
const ESCAPES = 'escapes = true\n';
const STEP = /^```(\w+)\n([^]*?)^```|`escapes = true`/gm;

// These commands have the package of this checkout, so the virtual environment of the guides can be empty.
const PYTHON_COMMANDS = { python: '', flask: '-m flask', pytest: '-m pytest', uvicorn: '-m uvicorn' };

// The steps of a page that remain to be done. Files are saved on the way to the next step that a test asks for.
class Guide {
  #reader;
  #page;
  #steps;
  #usesSegment;

  constructor(reader, page, copiedFiles, isWanted) {
    [this.#reader, this.#page] = [reader, page];
    const blocks = [...section(page).matchAll(STEP)].filter(([, language]) => language !== 'text');
    this.#steps = blocks.map(([, , code = ESCAPES]) => code.replace(INSTALLATION, '')).filter((code) => code && isWanted(code));
    this.#usesSegment = [...this.#steps, ...copiedFiles].some((code) => code.includes('segment('));
  }

  // Returns the next block that is not a file, or nothing after the end or after the file `last`.
  async #advance(last) {
    while (this.#steps.length > 0) {
      const code = this.#reader.local(this.#steps.shift());
      const [, isAddition, name] = FILE.exec(code) ?? [];
      if (code === ESCAPES) await this.#allowEscapes();
      else if (name) this.#reader[isAddition ? 'append' : 'write'](name, code);
      else return code;
      if (name && name === last) return undefined;
    }
    assert.equal(last, undefined, `${this.#page} does not have this file`);
    return undefined;
  }

  async #allowEscapes() {
    if (!this.#reader.hasEscapes()) await this.#reader.configure((text) => ESCAPES + text);
  }

  // Returns the next block that is not a file, which must match the pattern.
  async next(pattern) {
    const code = await this.#advance();
    assert.match(code ?? '', pattern, `the next step of ${this.#page} does not match ${pattern}:\n${code}`);
    return code;
  }

  // Saves the files up to this one, or all that remain.
  async save(last) {
    const code = await this.#advance(last);
    assert.equal(code, undefined, `no test runs this step of ${this.#page}:\n${code}`);
  }

  async finish() {
    await this.save();
    assert.ok(!this.#usesSegment || this.#reader.hasEscapes(), `${this.#page} uses segment(), so it must set ${ESCAPES}`);
  }
}

export class Reader {
  #terminals = [];
  #server;
  #startCommand;
  // Changes each block before its ports are replaced.
  adapt = (code) => code;

  constructor(folder) {
    this.folder = folder;
  }

  // Chooses the ports, and provides wrs and the Python commands with these packages.
  async prepare(packages) {
    [this.port, this.backendPort] = await Promise.all([freePort(), freePort()]);
    [this.url, this.backendUrl] = [this.port, this.backendPort].map((port) => `http://127.0.0.1:${port}`);
    this.write('.venv/bin/activate', '');
    for (const [name, words] of Object.entries(PYTHON_COMMANDS)) {
      const script = `#!/bin/sh\nexec "${ROOT}examples/run-python" '${packages}' ${words} "$@"\n`;
      writeFileSync(join(this.folder, '.venv/bin', name), script, { mode: 0o755 });
    }
    symlinkSync(resolve(BINARY), join(this.folder, '.venv/bin/wrs'));
  }

  // Every guide begins with the quick start, whose first message leaves a channel in the data directory.
  async followQuickStart() {
    await this.prepare('fastapi httpx pytest uvicorn');
    const [start, send] = ['Start the server', 'Send a message as a user'].map((heading) => snippets('docs/quickstart.md', heading)[0].text);
    const [, init, command] = /^([^]+)\n(.+) &\n$/.exec(start);
    this.#startCommand = command;
    await this.run(init);
    this.relay = new Relay(this.url, this.read('secrets/api-token').trim());
    await this.startWrs();
    assert.match(await this.run(this.local(send)), /the message was sent/);
  }

  // Fails if `steps` leaves out a block of the page. test_guides.py requires such a call for every guide.
  // A `page` such as `examples/recipes` stands for that directory's README, whose reader starts with a copy of the other files.
  // `isWanted` can leave out the blocks for another language.
  async follow(page, steps, isWanted = () => true) {
    const isExample = page.startsWith('examples/');
    const file = isExample ? `${page}/README.md` : `docs/${page}.md`;
    const guide = new Guide(this, file, isExample ? this.#copy(join(ROOT, page)) : [], isWanted);
    const result = await steps(guide);
    await guide.finish();
    return result;
  }

  // Returns the contents of the files.
  #copy(example) {
    const entries = readdirSync(example, { recursive: true, withFileTypes: true });
    const files = entries.filter((entry) => entry.isFile() && !/\.(md|pyc)$/.test(entry.name));
    return files.map(({ parentPath, name }) => {
      const code = this.local(readFileSync(join(parentPath, name), 'utf8'));
      this.write(relative(example, join(parentPath, name)), code);
      return code;
    });
  }

  local(code) {
    return this.adapt(code).replace(/:(8080|8000)\b/g, (_, port) => `:${port === '8080' ? this.port : this.backendPort}`);
  }

  read(name) {
    return readFileSync(join(this.folder, name), 'utf8');
  }

  write(name, text) {
    mkdirSync(dirname(join(this.folder, name)), { recursive: true });
    writeFileSync(join(this.folder, name), text);
  }

  append(name, text) {
    appendFileSync(join(this.folder, name), `\n${text}`);
  }

  edit(name, change) {
    const before = this.read(name);
    assert.notEqual(change(before), before, `${name} does not have the text to replace`);
    this.write(name, change(before));
  }

  // Edits wrs.toml, and restarts wrs with the data that it has.
  async configure(change) {
    this.edit('wrs.toml', change);
    await this.stopWrs();
    await this.startWrs();
  }

  addToConfiguration(tables) {
    return this.configure((text) => `${text}\n${tables}`);
  }

  hasEscapes() {
    return /^escapes = true\b/m.test(this.read('wrs.toml'));
  }

  async startWrs() {
    this.#server = this.terminal(`exec ${this.#startCommand}`);
    await this.#server.serves(`${this.url}/readyz`);
  }

  async stopWrs(signal = 'SIGTERM') {
    await this.#server.stop(signal);
    if (signal === 'SIGTERM') assert.equal(this.#server.code(), 0, this.#server.output);
  }

  async jwt(user) {
    return (await this.run(`wrs --config wrs.toml jwt ${user}`)).trim();
  }

  terminal(commands) {
    const inherited = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('WRS_')));
    const ports = { WRS_API_PORT: this.port, WRS_NODE_PORT: '0', UVICORN_PORT: this.backendPort };
    const env = { ...inherited, ...ports, PATH: `${this.folder}/.venv/bin:${process.env.PATH}`, WRS_BIN: resolve(BINARY) };
    const child = spawn('bash', ['--norc', '-ec', commands], { cwd: this.folder, env, detached: true, stdio: ['ignore', 'pipe', 'pipe'] });
    let isClosed = false;
    const closed = once(child, 'close').then(() => { isClosed = true; });
    const running = {
      output: '',
      code: () => child.exitCode,
      // Waits until the program responds with 200, and fails at once if it exits.
      async serves(url) {
        const isUp = () => fetch(url).then(({ ok }) => ok, () => false);
        await eventually(async () => isClosed || await isUp() || running.output, true, 2 * PATIENCE_MS);
        assert.ok(!isClosed, running.output);
      },
      async stop(signal = 'SIGKILL') {
        try { if (!isClosed) process.kill(-child.pid, signal); } catch { /* All have ended. */ }
        await closed;
      },
    };
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (chunk) => { running.output += chunk; });
    this.#terminals.push(running);
    return running;
  }

  // Returns the output of commands that must succeed.
  async run(commands) {
    const running = this.terminal(commands);
    await eventually(() => running.code() !== null || running.output, true, 4 * PATIENCE_MS);
    await running.stop();
    assert.equal(running.code(), 0, running.output);
    return running.output;
  }

  close() {
    return Promise.all(this.#terminals.map((running) => running.stop()));
  }
}
