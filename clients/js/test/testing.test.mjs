// `wrs-client/testing`, with the server in WRS_BIN.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { mkdtemp, readdir, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { Relay } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, runScript, until } from './helpers.mjs';

const PRODUCTION = `seeds = ["127.0.0.1:1"]
engine-file = "missing"
domain = "\${UNSET_DOMAIN}"
namespaces.dotted = { pattern = "pub-sub", history = { ttl = "\${UNSET_TTL:-5m}" }, shared = true }

[namespaces."chat"]
pattern = "pub-sub"
history = true
shared = true
authorize = { url = "http://127.0.0.1:1/authorize" }
allow = [
  { channels = "chat:{sub}", may = ["send"] },
]

[namespaces.news]
pattern = "pub-sub"
bridge = "both"`;

async function folderWith(t, files) {
  const folder = await mkdtemp(join(tmpdir(), 'wrs-test-'));
  t.after(() => rm(folder, { recursive: true }));
  for (const [name, content] of Object.entries(files)) await writeFile(join(folder, name), content);
  return folder;
}

async function namespacesOf(config) {
  const server = await startServer({ config });
  return server.relay
    .request('GET', '/namespaces')
    .then(({ data }) => data.map(({ name }) => name).sort())
    .finally(server.stop);
}

const isGone = (url) =>
  new Relay(url, undefined, { retryFor: 0 }).request('GET', '/healthz').then(
    () => false,
    () => true,
  );
const runWithServer = (script, env) => runScript(`import { startServer } from 'wrs-client/testing'; ${script}`, env);

describe('wrs-client/testing', { concurrency: 2, timeout: 2 * PATIENCE_MS }, () => {
  test('the default server has the namespaces of wrs init, and leaves nothing behind', async (t) => {
    const server = await startServer();
    t.after(server.stop);
    await new Relay(server.url, server.token('ada')).publish('room:lobby', 'hello');
    await assert.rejects(new Relay(server.url, server.token('ada', { send: [] })).publish('room:lobby', 'hello'), {
      status: 403,
    });
    await assert.rejects(new Relay(server.url).request('GET', '/channels'), { status: 401 });
    await new Relay(server.url, server.apiToken).publish('jobs:mail', 'task');
    assert.deepEqual(
      (await server.relay.history('room:lobby')).map(({ user }) => user),
      ['ada'],
    );
    await server.restart();
    const ready = async () => (await server.relay.request('GET', '/channels/jobs:mail')).data.ready;
    assert.deepEqual([await ready(), await server.relay.history('room:lobby')], [1, []]);
    await server.reset();
    await assert.rejects(ready(), { status: 404 });
    const [, data] = /data-directory path="(.*?)"/.exec(server.log);
    assert.ok(existsSync(data));
    await server.stop();
    assert.deepEqual([existsSync(data), await isGone(server.url)], [false, true]);
  });

  test('the package works under the mock timers of node:test', async () => {
    const { stdout } = await runScript(
      "process.argv = ['', '', 'import', 'before']; await import('./mock-timers.mjs');",
    );
    assert.equal(stdout, 'finished\n');
  });

  test('fake timers do not block a request while the dispatcher has an idle connection', async () => {
    await runWithServer(`
      import { mock } from 'node:test';
      import { Agent, setGlobalDispatcher } from 'undici';
      import { Relay } from 'wrs-client/backend';
      setGlobalDispatcher(new Agent({ keepAliveTimeout: 600_000 }));
      const { url, apiToken, stop } = await startServer();
      const publish = () => new Relay(url, apiToken, { retryFor: 0 }).publish('room:1', 'hello');
      await publish();
      for (let count = 0; count < 5; count += 1) await new Promise(setImmediate);
      mock.timers.enable();
      for (let count = 0; count < 3; count += 1) await publish();
      await stop();`);
  });

  test('only the namespaces of a file are used', async (t) => {
    const folder = await folderWith(t, {
      'wrs.toml': PRODUCTION,
      'windows.toml': Buffer.from(`\ufeff${PRODUCTION.replaceAll('\n', '\r\n')}`, 'utf16le'),
      'path.toml': 'ssl = true\nnamespaces = "names.json" # beside this file\n',
      'names.json': '{"json": {"pattern": "pub-sub", "history": true, "shared": true}}',
    });
    assert.deepEqual(await namespacesOf(join(folder, 'wrs.toml')), ['chat', 'dotted', 'news']);
    assert.deepEqual(await namespacesOf(pathToFileURL(join(folder, 'windows.toml'))), ['chat', 'dotted', 'news']);
    assert.deepEqual(await namespacesOf(join(folder, 'path.toml')), ['json']);
  });

  test('a mistake is reported with the log and the line', async (t) => {
    const folder = await folderWith(t, {
      'field.toml': 'auth = true\n\n[namespaces.a]\nhistroy = true\n',
    });
    await assert.rejects(
      startServer({ config: join(folder, 'field.toml') }),
      /exited with code 2.*field\.toml:4.*histroy/s,
    );
    await assert.rejects(startServer({ config: join(folder, 'missing.toml') }), /missing\.toml: cannot read/);
    await assert.rejects(startServer('wrs.toml'), TypeError);
    await assert.rejects(
      runWithServer('await startServer();', { WRS_BIN: join(folder, 'wrs') }),
      /Cannot run .*Install the package wrs-server-/,
    );
  });

  test('settings in variables do not reach the server, which ends with a killed process', async (t) => {
    const folder = await folderWith(t, {});
    const script = "console.log((await startServer()).url); process.kill(process.pid, 'SIGKILL');";
    const { signal, stdout } = await runWithServer(script, {
      WRS_SSL: 'true',
      WRS_CONFIG: 'missing',
      TMPDIR: folder,
    }).catch((error) => error);
    assert.equal(signal, 'SIGKILL');
    await until(() => isGone(stdout.trim()), true);
    await until(() => readdir(folder), []);
  });
});
