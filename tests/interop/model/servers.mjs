// The real server with a namespace of each kind on each store, and its Redis. Seeds use them one after another.

import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { request } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { freePort } from '../../browser/ports.mjs';
import { waitUntil } from './clock.mjs';

export const API_TOKEN = 'the-token-of-the-model-test';
export const JWT_SECRET = 'signs-the-users-of-the-model-test';
/** The size of the histories that lose messages by eviction. */
export const SHORT_HISTORY = 4;

const STORE_SETTINGS = { memory: {}, disk: { durable: true }, redis: { shared: true } };
const READY_MS_MAX = 120_000;
const READY_POLL_MS = 25;
// A channel has room for 10,000 records.
const FLOOD_PUBLISHERS = 10_500;
const FLOOD_BATCH = 500;
const LOG_CHARS_MAX = 100_000;
const SERVER_FAULT = /.*(panicked|message-(undecodable|unknown|unsendable)|storage-undecodable).*/;

function namespaces() {
  const long = { size: 100_000, bytes: '32MiB', ttl: '1h' };
  const short = { size: SHORT_HISTORY, ttl: '1h' };
  const all = {
    jobs: { pattern: 'work-queue', queue: { attempts: 2, backoff: 0 } },
    plain: { pattern: 'pub-sub' },
  };
  for (const [store, settings] of Object.entries(STORE_SETTINGS)) {
    all[`${store}-long`] = { pattern: 'pub-sub', history: long, closable: true, timeout: '1h', ...settings };
    all[`${store}-short`] = { pattern: 'pub-sub', history: short, closable: true, timeout: '1h', ...settings };
  }
  // Pages publish bursts as users. The last release refuses -1.
  for (const namespace of Object.values(all)) namespace.maxMessageRate = 1_000_000;
  return all;
}

async function kill(child, signal = 'SIGKILL') {
  if (!child || child.exitCode !== null || child.signalCode !== null) return;
  child.kill(signal);
  await once(child, 'exit');
}

export class Servers {
  #binary;
  #directory = mkdtempSync(join(tmpdir(), 'wrs-model-'));
  #ports;
  #wrs;
  #redis;
  #log = '';

  constructor(binary) {
    this.#binary = binary;
  }

  get origin() {
    return `http://127.0.0.1:${this.#ports.api}`;
  }

  /** A line of the log that a correct server never writes. */
  get fault() {
    return SERVER_FAULT.exec(this.#log)?.[0];
  }

  async start() {
    this.#ports = { api: await freePort(), node: await freePort(), redis: await freePort() };
    process.on('exit', this.#removeData);
    await this.#startRedis();
    await this.#startWrs();
  }

  async stop() {
    await Promise.all([kill(this.#wrs), kill(this.#redis)]);
    process.off('exit', this.#removeData);
    this.#removeData();
  }

  #removeData = () => rmSync(this.#directory, { recursive: true, force: true, maxRetries: 3 });

  /** Ends wrs, which loses the histories in memory, and starts it again. SIGTERM lets it drain. */
  async restart(signal) {
    await kill(this.#wrs, signal);
    await this.#startWrs();
  }

  /** Saves the state to which `rollBack` returns. */
  async checkpoint() {
    await promisify(execFile)('redis-cli', ['-p', this.#ports.redis, 'SAVE']);
  }

  async rollBack() {
    await kill(this.#redis);
    await this.#startRedis();
    await this.#awaitStores();
  }

  /** Makes a channel evict its records, by publishing as more publishers than it has room for. */
  async exhaustRecords(channel) {
    for (let count = 0; count < FLOOD_PUBLISHERS; count += FLOOD_BATCH) {
      const newMessage = () => ({ channels: [channel], data: '', key: `~${randomBytes(16).toString('base64url')}.0.0` });
      await this.request('POST', '/messages?keys=strict', { messages: Array.from({ length: FLOOD_BATCH }, newMessage) });
    }
  }

  /** Sends a request past the gates, and repeats it while the server is unavailable. Returns `{ status, body }`. */
  async request(method, path, body) {
    let response;
    const hasResponse = await waitUntil(async () => {
      if (this.#wrs.exitCode !== null) throw new Error(`wrs has exited with ${this.#wrs.exitCode}:\n${this.#log.slice(-2000)}`);
      response = await this.#send(method, path, body).catch((error) => ({ status: 0, body: error.message }));
      return response.status > 0 && response.status < 500;
    }, READY_MS_MAX, READY_POLL_MS);
    if (!hasResponse) throw new Error(`${method} ${path} keeps failing: ${JSON.stringify(response)}\n${this.#log.slice(-2000)}`);
    return response;
  }

  async #send(method, path, body) {
    const headers = { Authorization: `Bearer ${API_TOKEN}`, 'Content-Type': 'application/json' };
    const response = await new Promise((resolve, reject) => {
      const outgoing = request(this.origin + path, { method, headers, timeout: READY_MS_MAX }, resolve);
      outgoing.on('error', reject).on('timeout', () => outgoing.destroy()).end(JSON.stringify(body));
    });
    const text = Buffer.concat(await response.toArray()).toString();
    return { status: response.statusCode, body: response.headers['content-type']?.includes('json') ? JSON.parse(text) : text };
  }

  async #startRedis() {
    const settings = ['--bind', '127.0.0.1', '--port', this.#ports.redis, '--dir', this.#directory, '--save', ''];
    this.#redis = await this.#spawn('redis-server', settings, { PATH: process.env.PATH }, 'Ready to accept connections');
  }

  async #startWrs() {
    this.#wrs = await this.#spawn(this.#binary, [], {
      WRS_API_PORT: this.#ports.api,
      WRS_NODE_PORT: this.#ports.node,
      WRS_AUTH: 'true',
      WRS_AUTH_RESOURCES: 'manage',
      WRS_AUTH_TOKEN: API_TOKEN,
      WRS_JWT_SECRET: JWT_SECRET,
      WRS_DATA_DIR: join(this.#directory, 'data'),
      WRS_ENGINE: `redis://127.0.0.1:${this.#ports.redis}`,
      WRS_NAMESPACES: JSON.stringify(namespaces()),
      WRS_DRAIN_TIMEOUT: '1s',
      WRS_SHARDS: '2',
      WRS_MAX_STARTUP_DELAY: '0',
    }, 'listening on');
    await this.request('GET', '/readyz');
    await this.#awaitStores();
  }

  async #awaitStores() {
    await Promise.all(Object.keys(STORE_SETTINGS).map((store) => this.request('POST', `/channels/${store}-short:ready/messages`, 'ready')));
  }

  /** Starts a process, and waits until it has logged `readyText`. */
  async #spawn(program, args, env, readyText) {
    const child = spawn(program, args, { env, cwd: this.#directory, stdio: ['ignore', 'pipe', 'pipe'] });
    const killAtExit = () => child.kill('SIGKILL');
    // This must come before the removal of the data.
    process.prependListener('exit', killAtExit);
    child.on('exit', () => process.off('exit', killAtExit));
    await once(child, 'spawn');
    let output = '';
    for (const stream of [child.stdout, child.stderr]) {
      stream.on('data', (chunk) => {
        if (!output.includes(readyText)) output += chunk;
        this.#log = (this.#log + chunk).slice(-LOG_CHARS_MAX);
      });
    }
    await waitUntil(() => output.includes(readyText) || child.exitCode !== null, READY_MS_MAX);
    if (!output.includes(readyText)) throw new Error(`${program} has not started:\n${output}`);
    return child;
  }
}
