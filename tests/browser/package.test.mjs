// The npm package without a browser: its files, `import`, `require`, types, rendering on a server, and React Native's `URL`.

import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import removeFlowTypes from 'flow-remove-types';
import { ROOT, createProject } from './installed.mjs';
import { startNode } from './node_of_wrs.mjs';
import { SETTINGS, sign } from './users.mjs';

const REACT_NATIVE = 'react-native@0.89.1';
// One export of each entry point.
const ENTRY_POINTS = {
  'wrs-client': 'connect',
  'wrs-client/ai': 'chatTransport',
  'wrs-client/ai/server': 'chatRoute',
  'wrs-client/backend': 'signToken',
  'wrs-client/react': 'useChannel',
  'wrs-client/store': 'createClient',
  'wrs-client/stream': 'readStream',
  'wrs-client/testing': 'startServer',
};
// Code that leaves `join` one transport for receiving. It publishes with POST on both.
const ONLY_TRANSPORT = {
  websocket: "const send = fetch; globalThis.fetch = (url, init) => init.method === 'POST' ? send(url, init) : process.exit(1);",
  http: 'delete globalThis.WebSocket;',
};

describe('the installed npm package', () => {
  let project;
  let node;
  before(async () => {
    project = createProject();
    node = await startNode(SETTINGS);
  });
  after(async () => {
    project?.remove();
    await node?.stop();
  });

  // Without the flag, Node.js would let `require` load ES modules, which Jest cannot.
  const runScript = (name, code) => {
    project.write(name, code);
    return project.run(process.execPath, '--no-require-module', name);
  };
  const read = (path) => readFileSync(join(project.folder, path), 'utf8');

  test('has only what users need, and no install script', () => {
    const topLevel = ['LICENSE-APACHE', 'LICENSE-MIT', 'README.md', 'ai', 'backend', 'cjs', 'package.json', 'react', 'src', 'store', 'stream', 'testing', 'wrs-store.js', 'wrs.d.ts', 'wrs.js'];
    assert.deepEqual([...new Set(project.files.map((path) => path.split('/')[0]))].sort(), topLevel);
    const { scripts, exports } = JSON.parse(read('node_modules/wrs-client/package.json'));
    assert.deepEqual(Object.keys(scripts).filter((name) => /install|prepare/.test(name)), []);
    assert.deepEqual(Object.keys(exports).map((path) => path.replace('.', 'wrs-client')), [...Object.keys(ENTRY_POINTS), 'wrs-client/package.json']);
  });

  test('every entry point has the same exports with import and require', () => {
    const names = JSON.stringify(Object.keys(ENTRY_POINTS));
    const list = (load) => `Promise.all(${names}.map(async (name) => Object.keys(await ${load}(name)).sort())).then((all) => console.log(JSON.stringify(all)));`;
    const imported = JSON.parse(runScript('exports.mjs', list('import')));
    assert.deepEqual(JSON.parse(runScript('exports.cjs', list('require'))), imported);
    Object.values(ENTRY_POINTS).forEach((name, index) => assert.ok(imported[index].includes(name), name));
  });

  test('every entry point has types in ES modules and in CommonJS', () => {
    // This project lacks the package `ai`, whose types only its two entry points may need. ai.test.mjs checks them.
    const code = Object.entries(ENTRY_POINTS).filter(([path]) => !path.startsWith('wrs-client/ai')).map(([path, name]) => (
      `import { ${name} } from '${path}';\n// @ts-expect-error: the export has a type.\n${name} satisfies number;\n`)).join('');
    for (const name of ['types.mts', 'types.cts']) project.write(name, code);
    project.run(join(ROOT, 'clients/js/node_modules/.bin/tsc'), '--module', 'node16', '--strict', '--noEmit', '--types', 'node', 'types.mts', 'types.cts');
  });

  for (const [file, header] of [['join.mjs', "import { join } from 'wrs-client';"], ['join.cjs', "const { join } = require('wrs-client');"]]) {
    for (const [transport, setup] of Object.entries(ONLY_TRANSPORT)) {
      test(`${file}: publishes and receives without a browser, over ${transport}`, () => {
        const output = runScript(file, `${header}
          ${setup}
          const channel = join('${node.origin}/channels/room:${transport}-${file}?token=${sign('ada')}');
          channel.send('hello');
          channel.onmessage = ({ data }) => { console.log(data); channel.close(); };`);
        assert.equal(output, 'hello\n');
      });
    }
  }

  test('the hooks are client code, and open nothing when a server renders them', () => {
    for (const path of ['react', 'cjs/react']) assert.match(read(`node_modules/wrs-client/${path}/index.js`), /^(["']use strict["'];\n)?["']use client["'];/);
    const output = runScript('render.cjs', `
      const forbidden = function () { throw new Error('A connection was opened.'); };
      Object.assign(globalThis, { fetch: forbidden, WebSocket: forbidden });
      const { createElement } = require('react');
      const { RelayProvider, useChannel, usePresence, useRelay, useStream } = require('wrs-client/react');
      const Page = () => [useRelay(), useChannel('room:1'), usePresence('room:1'), useStream('stream:1')].map(({ status }) => status).join();
      const token = () => console.log('A token was requested.');
      console.log(require('react-dom/server').renderToString(createElement(RelayProvider, { url: '${node.origin}', token }, createElement(Page))));`);
    assert.equal(output, 'connecting,connecting,connecting,waiting\n');
  });

  test("connect() works with React Native's URL class", () => {
    // Only two files are needed, and installing the package would add hundreds of others.
    project.run('npm', 'pack', '--prefer-offline', '--silent', REACT_NATIVE);
    const archive = readdirSync(project.folder).find((name) => name.startsWith('react-native-'));
    for (const name of ['URL', 'URLSearchParams']) {
      const code = removeFlowTypes(project.run('tar', '-xzOf', archive, `package/Libraries/Blob/${name}.js`), { all: true }).toString();
      project.write(`${name}.mjs`, code.replaceAll(/'\.\/(\w+)'/g, "'./$1.mjs'"));
    }
    project.write('NativeBlobModule.mjs', 'export default null;');
    const source = read('node_modules/wrs-client/wrs.js');
    // The classes replace the globals only in the client, because the WebSocket of Node.js needs the standard ones.
    project.write('native.mjs', `import { URL, URLSearchParams } from './URL.mjs';\n${source}`);
    const output = runScript('app.mjs', `import { connect } from './native.mjs';
      for (const [url, token] of [['${node.origin}', '${sign('ada')}'], ['${node.origin.replace('http', 'ws')}/connect?token=${sign('bob')}']]) {
        const relay = connect(url, { token });
        const room = relay.subscribe('room:native');
        const arrival = new Promise((resolve) => { room.onmessage = resolve; });
        await room.publish('hello');
        console.log(relay.transport, (await arrival).user);
        relay.close();
      }`);
    assert.equal(output, 'websocket ada\nwebsocket bob\n');
  });
});
