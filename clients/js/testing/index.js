// The entry point `wrs-client/testing`: runs `wrs test-server` for tests and development. types.d.ts documents it.
import { spawn } from 'node:child_process';
import { rm } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { basename, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { startTimer } from '../backend/clock.js';
import { Relay, signToken } from '../backend/index.js';
import { isPlainObject, optional, toText, toUrl } from '../backend/values.js';
import { kindOf } from '../src/json.js';
import { drain } from './drain.js';
import { OutboxWatch } from './outbox-watch.js';

/** @import { Server, ServerOptions } from './types.js' */
/** @typedef {{ url: string, apiToken: string, jwtSecret: string, authorizeSecret: string, dir: string }} Announcement */

// Longer than the server's own limit, whose error is more precise.
const START_TIMEOUT_MS = 90000;
const STOP_SECONDS = 3;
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

  /** @param {string} binary @param {string[]} flags @param {string} outboxUrl */
  constructor(binary, flags, outboxUrl) {
    const env = { ...process.env, WRS_TEST_OUTBOX: outboxUrl };
    // In its own process group, it survives Ctrl-C for long enough to delete its directory.
    this.#child = spawn(binary, ['test-server', ...flags], { env, detached: process.platform !== 'win32' });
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

  /** Asks the server to exit, and kills it after a few seconds. */
  async shutDown() {
    this.#child.stdin.destroy();
    await this.#ended.finally(startTimer(STOP_SECONDS, () => this.kill()));
  }

  /** Ends the server at once. Its directory remains. */
  async kill() {
    this.#child.kill('SIGKILL');
    await this.#ended;
  }
}

/** @param {ServerOptions} options @returns {Promise<Server>} */
export async function startServer(options = {}) {
  if (!isPlainObject(options) || Object.keys(options).some((name) => name !== 'config' && name !== 'outbox')) {
    throw new TypeError('Expected startServer() or startServer({ config, outbox }).');
  }
  if (options.outbox === '') throw new TypeError('outbox must not be empty.');
  const binary = findBinary();
  const config =
    kindOf(options.config) === 'URL'
      ? fileURLToPath(String(options.config))
      : optional(toText)('config', options.config);
  const outboxUrl = optional(toUrl)('outbox', options.outbox) ?? '';
  const flags = ['--port-api', '0', ...(config === undefined ? [] : ['--config', config])];
  let server = new ServerProcess(binary, flags, outboxUrl);
  const { url, apiToken, jwtSecret, authorizeSecret, dir } = await server.ready();
  const relay = new Relay(url, apiToken);
  // An unusable database must fail a test quickly.
  const outbox = outboxUrl ? new OutboxWatch(new Relay(url, apiToken, { retryFor: 2 })) : undefined;
  const deleteChannels = () => relay.request('DELETE', '/reset');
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
    drain: (queue, handler, drainOptions) => drain(relay, queue, handler, drainOptions, { outbox }),
    forwardOutbox: async () => {
      if (!outbox) throw new Error('This needs a server with an outbox, as in startServer({ outbox: URL }).');
      await outbox.forward();
    },
    reset: async () => {
      await (outbox ? outbox.reset(deleteChannels) : deleteChannels());
    },
    restart: async () => {
      await server.kill();
      server = new ServerProcess(binary, ['--dir', dir], outboxUrl);
      await server.ready();
    },
    stop: async () => {
      // A killed server would keep the lease of its outbox from the next one.
      await (outbox ? server.shutDown() : server.kill());
      await rm(dir, { recursive: true, force: true, maxRetries: 3 });
    },
  };
}
