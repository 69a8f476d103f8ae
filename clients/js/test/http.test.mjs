// The HTTP clients and the timers of `wrs-client/backend`, against servers that follow a script.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import http from 'node:http';
import http2 from 'node:http2';
import net from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { TimerGroup } from '../backend/clock.js';
import { findDispatcher } from '../backend/dispatcher.js';
import { UploadRate } from '../backend/upload-rate.js';
import { Http } from '../backend/http.js';
import { Relay } from '../backend/index.js';
import { PATIENCE_MS, runScript } from './helpers.mjs';

const run = promisify(execFile);
const OK = 'HTTP/1.1 200 OK\r\n';
const JSON_BODY = { needs: 'json' };
const BODY = '{"a":"é€"}';
const SIZED = `${OK}Content-Length: 13\r\n\r\n${BODY}`;
const CHUNKED = `${OK}Transfer-Encoding: chunked\r\n\r\n`;
/** Responses with `BODY`. */
const VALID = [
  SIZED,
  `HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n${SIZED}`,
  `${CHUNKED}2\r\n{"\r\nB\r\na":"é€"}\r\n0\r\n\r\n`,
  `${OK}\r\n${BODY}`,
];
const INVALID = ['', OK, 'SSH-2.0\r\n\r\n', SIZED.slice(0, -1), `${CHUNKED}2\r\n{}\r\n`];

async function listen(t, server) {
  const sockets = [];
  server.on('connection', (socket) => sockets.push(socket.on('error', () => {})));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  const { port } = server.address();
  return { port, sockets, client: new Http(`http://127.0.0.1:${port}`, 'token', 0) };
}

const scripted = (t, respond) =>
  listen(
    t,
    net.createServer((socket) => socket.on('data', () => respond(socket))),
  );

/** Each function makes the package use one HTTP client, and returns a spy on that. */
const CLIENTS = {
  'the dispatcher': (t) => t.mock.method(findDispatcher(), 'dispatch'),
  fetch: (t) => t.mock.method(globalThis, 'fetch'),
  'node:http': (t) => {
    t.mock.method(globalThis, 'fetch');
    process.env.HTTP_PROXY = 'http://proxy.invalid';
    t.after(() => {
      delete process.env.HTTP_PROXY;
    });
    return t.mock.method(http, 'request');
  },
};

for (const [name, choose] of Object.entries(CLIENTS)) {
  describe(`requests with ${name}`, { timeout: PATIENCE_MS }, () => {
    const check = (title, body) =>
      test(title, async (t) => {
        const spy = choose(t);
        await body(t);
        assert.ok(spy.mock.callCount());
      });

    check('each framing is read, and a broken response is uncertain', async (t) => {
      const send = async (response, method = 'POST') =>
        (await scripted(t, (socket) => socket.end(response))).client.send(method, '/', undefined, JSON_BODY);
      for (const response of VALID) assert.deepEqual(await send(response), JSON.parse(BODY));
      assert.deepEqual(await send(`${OK}Content-Length: 13\r\n\r\n`, 'HEAD'), {});
      for (const response of INVALID) {
        await assert.rejects(send(response), { code: 'no-response', isUncertain: true }, response.slice(0, 100));
      }
      await assert.rejects(send('HTTP/1.1 429 No\r\nRetry-After: 7\r\nContent-Length: 9\r\n\r\ncut'), {
        status: 429,
        retryAfter: 7,
        isUncertain: false,
      });
      await assert.rejects(send('HTTP/1.1 307 Moved\r\nLocation: /a\r\n\r\n'), { status: 307 });
    });

    check('a path is encoded below the base path, and cannot add a header', async (t) => {
      const { port } = await listen(
        t,
        http.createServer(({ url, headers }, response) =>
          response.end(JSON.stringify([url, headers.host, headers.authorization])),
        ),
      );
      const url = `http://127.0.0.1:${port}/wrs/`;
      const relay = new Relay(url, 'token\n');
      for (const [path, sent] of [
        ['/a:b?c=d', '/wrs/a:b?c=d'],
        ['/é?\r\nX: 1#end', '/wrs/%C3%A9?X:%201'],
      ]) {
        assert.deepEqual(await relay.request('get', path), [sent, `127.0.0.1:${port}`, 'Bearer token']);
      }
      await assert.rejects(relay.request('GET', '/a\r\nX: 1'), { code: 'bad-name' });
      await assert.rejects(relay.request('GET /', '/'), TypeError);
      await assert.rejects(relay.request('GET', '/', {}), TypeError);
      assert.throws(() => new Relay(url, 'a\r\nX: 1'), TypeError);
      assert.throws(() => new Relay(url.replace('//', '//ada:secret@')), TypeError);
    });

    check('silence ends at the timeout or at a stop', async (t) => {
      const stop = new AbortController();
      const { client } = await scripted(t, () => stop.abort());
      await assert.rejects(client.send('POST', '/', {}, { stop: stop.signal }), {
        isUncertain: true,
        message: /abandoned|aborted/,
      });
      await assert.rejects(client.send('POST', '/', {}, { timeout: 0.05 }), /timed out/);
    });

    check('an upload gets more time than a small request', async (t) => {
      const { client } = await listen(
        t,
        http.createServer(({ url }, response) => url === '/slow' && setTimeout(() => response.end(BODY), 200)),
      );
      assert.deepEqual(
        await client.send('POST', '/slow', 'x'.repeat(1_000_000), { ...JSON_BODY, timeout: 0.05 }),
        JSON.parse(BODY),
      );
      await assert.rejects(client.send('POST', '/silent', 'x'.repeat(200), { timeout: 0.05 }), /timed out/);
    });

    check('a refused connection is certain', async (t) => {
      // Nothing can listen on the local port of an open connection.
      const holder = net
        .connect({ port: (await scripted(t, () => {})).port, host: '127.0.0.1', localAddress: '127.0.0.1' })
        .on('error', () => {});
      await once(holder, 'connect');
      await assert.rejects(new Http(`http://127.0.0.1:${holder.localPort}`, '', 0).send('POST', '/'), {
        code: 'unreachable',
        isUncertain: false,
      });
      holder.destroy();
    });

    check('a slow consumer pauses its stream, and loses nothing', async (t) => {
      const [line, linesPerWrite, bytesMax] = [JSON.stringify({ type: '€'.repeat(329) }), 100, 256 * 1024 * 1024];
      let [written, isReading] = [0, false];
      const { client } = await listen(
        t,
        http.createServer(async (_, response) => {
          while (!isReading && written * 1000 < bytesMax) {
            written += linesPerWrite;
            if (!response.write(Buffer.from(`${line}\n`.repeat(linesPerWrite)))) await once(response, 'drain');
          }
          response.end();
        }),
      );
      let count = 0;
      for await (const received of client.stream('/')) {
        for (let before; !isReading; isReading = written === before) {
          before = written;
          await sleep(200);
        }
        count += Number(JSON.stringify(received) === line);
      }
      assert.deepEqual([count, written * 1000 < bytesMax], [written, true]);
    });
  });
}

test('a request that is abandoned before it has a connection is never sent', async (t) => {
  const paths = [];
  const { client } = await listen(
    t,
    http.createServer(({ url }, response) => response.end(String(paths.push(url)))),
  );
  const stop = new AbortController();
  const abandoned = client.send('POST', '/abandoned', {}, { stop: stop.signal });
  stop.abort();
  await assert.rejects(abandoned, { code: 'unreachable', isUncertain: false });
  for (const path of ['/one', '/two']) await client.send('POST', path, undefined, JSON_BODY);
  assert.deepEqual(paths, ['/one', '/two']);
});

test('the time for an upload grows after timeouts, and shrinks after a quick success', () => {
  const rate = new UploadRate();
  const size = 1024 * 1024;
  const allowed = [1, 2, 3, 4].map(() => {
    const seconds = rate.secondsFor(size);
    // Concurrent requests that fail together count once.
    [1, 2].forEach(() => rate.onTimeout(size, seconds));
    return seconds;
  });
  assert.deepEqual(allowed, [32, 128, 512, 512]);
  rate.onResponse(size, 400);
  rate.onResponse(100, 0.001);
  assert.equal(rate.secondsFor(size), 512);
  rate.onResponse(size, 1);
  assert.equal(rate.secondsFor(size), 32);
});

test('an upload that has timed out gets more time only if its node responds to a small request', async (t) => {
  for (const status of [200, 502]) {
    const respond = ({ url }, response) =>
      url === '/healthz' ? response.writeHead(status).end() : setTimeout(() => response.end(BODY), 1800);
    const { client } = await listen(t, http.createServer(respond));
    const send = () => client.send('POST', '/', 'x'.repeat(20_000), { ...JSON_BODY, timeout: 0.6 });
    await assert.rejects(send(), /timed out/);
    await (status === 200 ? send() : assert.rejects(send(), /timed out/));
  }
});

test('a response that arrives while the event loop is blocked is no timeout', async (t) => {
  const { client } = await scripted(t, (socket) => {
    socket.write(SIZED);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1100);
  });
  assert.deepEqual(await client.send('POST', '/', {}, { ...JSON_BODY, timeout: 1 }), JSON.parse(BODY));
});

test('TLS checks the certificate and its name, avoids HTTP/2, and an idle client lets the process exit', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'wrs-tls-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const [key, cert] = [join(folder, 'key'), join(folder, 'cert')];
  await run('openssl', [
    'req',
    '-x509',
    '-newkey',
    'ed25519',
    '-nodes',
    '-subj',
    '/CN=localhost',
    '-keyout',
    key,
    '-out',
    cert,
  ]);
  const names = [];
  const { port } = await listen(
    t,
    http2.createSecureServer(
      { key: readFileSync(key), cert: readFileSync(cert), allowHTTP1: true },
      (request, response) => {
        names.push(`${request.socket.servername} ${request.httpVersion}`);
        request.pipe(response);
      },
    ),
  );
  await assert.rejects(new Http(`https://localhost:${port}`, 'token', 0).send('POST', '/'), {
    code: 'unreachable',
    isUncertain: false,
    message: /SELF_SIGNED/,
  });
  const { stdout } = await runScript(
    `
    import { setTimeout as sleep } from 'node:timers/promises';
    import { Relay } from 'wrs-client/backend';
    const text = 'é'.repeat(200000);
    const post = (host) => new Relay('https://' + host + ':${port}', 'token', { retryFor: 0 }).request('POST', '/', text);
    const results = [await post('127.0.0.1').catch(({ code }) => code), await post('localhost') === text, await post('localhost') === text];
    // Timers fire in order, so the client's shorter ones come first however busy the machine is.
    for (let count = 0; count < 4; count += 1) await sleep(20);
    await new Promise(setImmediate);
    console.log(JSON.stringify([results, process.getActiveResourcesInfo().filter((name) => /TCP|Timeout/.test(name))]));
  `,
    { NODE_EXTRA_CA_CERTS: cert },
  );
  assert.deepEqual(
    [JSON.parse(stdout), names],
    [
      [['unreachable', true, true], []],
      ['localhost 1.1', 'localhost 1.1'],
    ],
  );
});

test('the option fetch gets every request', async (t) => {
  const requests = [];
  const fetch = async (request) =>
    Response.json({ count: requests.push([request.url, request.headers.get('authorization'), await request.json()]) });
  process.env.HTTP_PROXY = 'http://proxy.invalid';
  t.after(() => {
    delete process.env.HTTP_PROXY;
  });
  const { port, sockets } = await scripted(t, (socket) => socket.end(SIZED));
  const url = `http://127.0.0.1:${port}`;
  assert.deepEqual(await new Relay(url, 'token', { fetch }).request('POST', '/a', [1]), { count: 1 });
  assert.deepEqual([requests, sockets], [[[`${url}/a`, 'Bearer token', [1]]], []]);
  assert.throws(() => new Relay(url, 'token', { fetch: true }), TypeError);
});

test('an unfamiliar undici gets fetch', async (t) => {
  const { port } = await listen(
    t,
    http.createServer(({ headers }, response) => response.end(JSON.stringify(headers))),
  );
  const script = (setup) =>
    runScript(`${setup}
    const { Relay } = await import('wrs-client/backend');
    console.log((await new Relay('http://127.0.0.1:${port}').request('GET', '/'))['user-agent']);`).then(({ stdout }) =>
      stdout.trim(),
    );
  assert.equal(await script(''), 'wrs-client');
  assert.match(
    await script("Object.defineProperty(process.versions, 'undici', { value: '99.0.0' });"),
    /^(node|undici)$/,
  );
});

test('timers of a group fire unless they are cancelled, and never early', { timeout: PATIENCE_MS }, async () => {
  const timers = new TimerGroup();
  const cancelLast = timers.start(3600, assert.fail);
  const start = performance.now();
  timers.start(0.001, assert.fail)();
  await new Promise((resolve) => {
    timers.start(0.01, () => timers.start(0.01, resolve));
  });
  assert.ok(performance.now() - start >= 20);
  cancelLast();
  // The group must not cancel its real timer for having been empty.
  await new Promise((resolve) => {
    timers.start(0.1, resolve);
  });
});
