// The entry point `wrs-client/testing`: runs `wrs test-server` for tests and development. types.d.ts documents it.
import { spawn } from 'node:child_process';
import { rm } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { basename, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { startTimer } from '../backend/clock.js';
import { Relay, signToken } from '../backend/index.js';
import { isPlainObject, optional, toText } from '../backend/values.js';
import { kindOf } from '../src/json.js';
import { drain } from './drain.js';

/** @import { Server, ServerOptions } from './types.js' */
/** @typedef {{ url: string, apiToken: string, jwtSecret: string, authorizeSecret: string, dir: string }} Announcement */

// Longer than the server's own limit, whose error is more precise.
const START_TIMEOUT_MS = 90000;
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

/** @param {string} binary @param {NodeJS.ErrnoException} error */
function cannotRun(binary, error) {
  const advice =
    error.code === 'ENOENT'
      ? `Install the package ${PACKAGE}, put wrs on the PATH, or set WRS_BIN to its path.`
      : error.message;
  return new Error(`Cannot run ${binary}. ${advice}`, { cause: error });
}

/** A running `wrs test-server`. It ends with this process at the latest, because that closes its standard input. */
class ServerProcess {
  #child;
  #log = '';
  /** Resolves with the reason once the process has ended. @type {Promise<Error>} */
  #ended;

  /** @param {string} binary @param {string[]} flags */
  constructor(binary, flags) {
    // In its own process group, it survives Ctrl-C for long enough to delete its directory.
    this.#child = spawn(binary, ['test-server', ...flags], { detached: process.platform !== 'win32' });
    this.#child.stderr.setEncoding('utf8').on('data', (text) => {
      this.#log = (this.#log + text).slice(-LOG_CHARS_MAX);
    });
    this.#ended = new Promise((done) => {
      this.#child.on('error', (error) => done(cannotRun(binary, error)));
      this.#child.on('close', (code, signal) =>
        done(new Error(`wrs has exited with ${signal ?? `code ${code}`}:\n${this.#log}`)),
      );
    });
  }

  get log() {
    return this.#log;
  }

  /** Waits until the server is ready, and kills it if that fails. @returns {Promise<Announcement>} */
  async ready() {
    let cancelTimeout = () => {};
    try {
      return JSON.parse(
        await new Promise((done, fail) => {
          createInterface(this.#child.stdout).once('line', done);
          this.#ended.then(fail);
          cancelTimeout = startTimer(START_TIMEOUT_MS / 1000, () =>
            fail(new Error(`wrs is not ready after ${START_TIMEOUT_MS / 1000} seconds:\n${this.#log}`)),
          );
        }),
      );
    } catch (error) {
      await this.kill();
      throw error;
    } finally {
      cancelTimeout();
    }
  }

  /** Ends the server at once. Its directory remains. */
  async kill() {
    this.#child.kill('SIGKILL');
    await this.#ended;
  }
}

/** @param {ServerOptions} options @returns {Promise<Server>} */
export async function startServer(options = {}) {
  if (!isPlainObject(options) || Object.keys(options).some((name) => name !== 'config')) {
    throw new TypeError('Expected startServer() or startServer({ config }).');
  }
  const binary = findBinary();
  const config =
    kindOf(options.config) === 'URL'
      ? fileURLToPath(String(options.config))
      : optional(toText)('config', options.config);
  let server = new ServerProcess(binary, ['--port-api', '0', ...(config === undefined ? [] : ['--config', config])]);
  const { url, apiToken, jwtSecret, authorizeSecret, dir } = await server.ready();
  const relay = new Relay(url, apiToken);
  return {
    url,
    apiToken,
    jwtSecret,
    authorizeSecret,
    relay,
    get log() {
      return server.log;
    },
    token: (user, tokenOptions) => signToken(jwtSecret, user, tokenOptions),
    drain: (queue, handler, drainOptions) => drain(relay, queue, handler, drainOptions),
    reset: async () => {
      await relay.request('DELETE', '/reset');
    },
    restart: async () => {
      await server.kill();
      server = new ServerProcess(binary, ['--dir', dir]);
      await server.ready();
    },
    stop: async () => {
      await server.kill();
      await rm(dir, { recursive: true, force: true, maxRetries: 3 });
    },
  };
}
