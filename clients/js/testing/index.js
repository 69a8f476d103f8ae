// The entry point `wrs-client/testing`: a real server for tests and development. types.d.ts documents it.
import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { rmSync } from 'node:fs';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { basename, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { Relay, signToken } from '../backend/index.js';
import { readNamespaces } from './namespaces.js';

/** @import { Server, ServerOptions } from './types.js' */

const START_TIMEOUT_MS = 60000;
const POLL_INTERVAL_MS = 20;
const LOG_CHARS_MAX = 64 * 1024;
const PACKAGE = `wrs-server-${process.platform}-${process.arch}`;
const COMMAND = process.platform === 'win32' ? 'wrs.exe' : 'wrs';

function findBinary() {
  const { WRS_BIN } = process.env;
  if (WRS_BIN) return basename(WRS_BIN) === WRS_BIN ? WRS_BIN : resolve(WRS_BIN);
  try {
    // The project has the package as a dependency, and this one does not.
    return createRequire(resolve('package.json')).resolve(`${PACKAGE}/bin/${COMMAND}`);
  } catch {
    return COMMAND;
  }
}

const cleanEnvironment = () => Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^WRS_/i.test(name)));

/** @param {string} binary @param {NodeJS.ErrnoException} error */
function cannotRun(binary, error) {
  const advice = error.code === 'ENOENT' ? `Install the package ${PACKAGE}, put wrs on the PATH, or set WRS_BIN to its path.` : error.message;
  return new Error(`Cannot run ${binary}. ${advice}`, { cause: error });
}

/** Writes the namespaces into `folder`, and returns the server's arguments for them. @param {string} binary @param {string} folder @param {string | URL} [config] */
async function configure(binary, folder, config) {
  let source = typeof config === 'object' ? fileURLToPath(config.href) : config;
  if (source === undefined) {
    await promisify(execFile)(binary, ['init', join(folder, 'init')], { env: cleanEnvironment(), timeout: START_TIMEOUT_MS })
      .catch((error) => { throw cannotRun(binary, error); });
    source = join(folder, 'init', 'wrs.toml');
  }
  const { toml, json } = await readNamespaces(source);
  await writeFile(join(folder, 'wrs.toml'), toml);
  if (json === undefined) return ['--config', 'wrs.toml'];
  await writeFile(join(folder, 'namespaces.json'), json);
  return ['--config', 'wrs.toml', '--namespaces', 'namespaces.json'];
}

/** A running `wrs`, which ends with this process at the latest. */
class ServerProcess {
  #child;
  #folder;
  #log = '';
  /** @type {string | undefined} */
  #url;
  /** Why it is not running. @type {Error | undefined} */
  #end;
  #closed;

  /** @param {string} binary @param {string[]} flags @param {string} folder @param {Record<string, string>} secrets */
  constructor(binary, flags, folder, secrets) {
    this.#folder = folder;
    this.#child = spawn(binary, flags, { cwd: folder, env: { ...cleanEnvironment(), ...secrets }, stdio: ['ignore', 'pipe', 'pipe'] });
    for (const output of [this.#child.stdout, this.#child.stderr]) output.setEncoding('utf8').on('data', (text) => this.#read(text));
    this.#child.on('error', (error) => { this.#end ??= cannotRun(binary, error); });
    this.#closed = new Promise((done) => {
      this.#child.on('close', (code, signal) => done(this.#end ??= new Error(`wrs has exited with ${signal ?? `code ${code}`}:\n${this.#log}`)));
    });
    process.on('exit', this.#onExit);
  }

  get log() {
    return this.#log;
  }

  /** Returns the URL. */
  async ready() {
    const deadline = performance.now() + START_TIMEOUT_MS;
    for (;;) {
      if (this.#end) throw this.#end;
      if (this.#url && await new Relay(this.#url, undefined, { retryFor: 0 }).request('GET', '/readyz').catch(() => false)) return this.#url;
      if (performance.now() > deadline) throw new Error(`wrs is not ready after ${START_TIMEOUT_MS / 1000} seconds:\n${this.#log}`);
      await sleep(POLL_INTERVAL_MS);
    }
  }

  async stop() {
    this.#child.kill('SIGKILL');
    await this.#closed;
    process.off('exit', this.#onExit);
  }

  /** @param {string} text */
  #read(text) {
    this.#log = (this.#log + text).slice(-LOG_CHARS_MAX);
    this.#url ??= /listening on (http:\S+)\s/.exec(this.#log)?.[1];
  }

  #onExit = () => {
    this.#child.kill('SIGKILL');
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 3 });
  };
}

/** @param {ServerOptions} options @returns {Promise<Server>} */
export async function startServer(options = {}) {
  if (typeof options !== 'object' || Object.keys(options).some((name) => name !== 'config') || 'href' in options) {
    throw new TypeError('Expected startServer() or startServer({ config }).');
  }
  const [apiToken, jwtSecret] = [randomBytes(32).toString('hex'), randomBytes(32).toString('hex')];
  const authorizeSecret = `whsec_${randomBytes(32).toString('base64')}`;
  const binary = findBinary();
  const folder = await mkdtemp(join(tmpdir(), 'wrs-'));
  /** @type {ServerProcess | undefined} */
  let server;
  const stop = async () => {
    await server?.stop();
    await rm(folder, { recursive: true, force: true, maxRetries: 3 });
  };
  try {
    const flags = ['--port-node', '0', '--shards', '1', '--data-dir', 'data', '--auth', '--auth-resources', 'manage'];
    flags.push(...await configure(binary, folder, options.config));
    const secrets = { WRS_AUTH_TOKEN: apiToken, WRS_JWT_SECRET: jwtSecret, WRS_AUTHORIZE_SECRET: authorizeSecret };
    const launch = (/** @type {string} */ port) => {
      server = new ServerProcess(binary, ['--port-api', port, ...flags], folder, secrets);
      return server.ready();
    };
    const url = await launch('0');
    const relay = new Relay(url, apiToken);
    return {
      url,
      apiToken,
      jwtSecret,
      authorizeSecret,
      relay,
      get log() { return server?.log ?? ''; },
      token: (user, tokenOptions) => signToken(jwtSecret, user, tokenOptions),
      reset: async () => { await relay.request('DELETE', '/reset'); },
      restart: async () => {
        await server?.stop();
        await launch(new URL(url).port);
      },
      stop,
    };
  } catch (error) {
    await stop();
    throw error;
  }
}
