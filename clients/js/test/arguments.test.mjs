// Every argument of every call, with every kind of value. The Python package runs the same table.

import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { after, before, describe, mock, test } from 'node:test';
import { format, inspect } from 'node:util';
import { runInNewContext } from 'node:vm';
import {
  Nack,
  Relay,
  Release,
  outboxCancelGroup,
  outboxRecheck,
  outboxRow,
  segment,
  signToken,
  verifyAuthorize,
} from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { PATIENCE_MS, unique } from './helpers.mjs';

const { Temporal } = globalThis;
const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8');
const table = JSON.parse(read('../../arguments.json'));
const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const warn = mock.method(console, 'warn', () => {});

const TIME = '2020-01-01T00:00:00.123Z';
/** Like those of Luxon, Moment and Day.js. */
class LibraryDuration {
  valueOf = () => 2000;
  toString = () => '2s';
  toJSON = () => 'PT2S';
}
const MADE = {
  NaN: NaN,
  'large integer': 2n ** 53n + 1n,
  'unsafe integer': 2 ** 53,
  duration: Temporal.Duration.from({ seconds: 2 }),
  'duration in months': Temporal.Duration.from({ months: 1 }),
  'duration of a library': new LibraryDuration(),
  time: Temporal.Instant.from(TIME),
  'time in a zone': Temporal.Instant.from(TIME).toZonedDateTimeISO('Asia/Tokyo'),
  Date: new Date(TIME),
  'invalid Date': new Date(NaN),
  'time without a zone': Temporal.PlainDateTime.from('2020-01-01T00:00'),
  day: Temporal.PlainDate.from('2020-01-01'),
  exception: new RangeError('busy'),
  bytes: Buffer.from('2s'),
  set: new Set(['room:b']),
  Map: new Map([['room:b', 2]]),
};

/** The names in a list of parameters or members, without what is nested in them. Each has its type. */
function declarations(text) {
  const nested = [];
  let flat = text.replace(/\/\*\*.*?\*\//gs, '').replaceAll('=>', '');
  for (let inner; (inner = /\([^()]*\)|\{[^{}]*\}|<[^<>]*>|\[[^[\]]*\]/.exec(flat));) {
    flat = flat.replace(inner[0], `#${nested.push(inner[0]) - 1}`);
  }
  const restore = (part) => part.replace(/#(\d+)/g, (_, index) => restore(nested[index]));
  return [...flat.matchAll(/(?<![#\d])([a-z]\w*)\??: ([^,;]+)/g)].map(([, name, type]) => [name, restore(type).trim()]);
}

/** The overloads of a call in types.d.ts. Each has its positional parameters and its options. */
function overloads(call) {
  const types = read('../backend/types.d.ts');
  const body = (name) => new RegExp(`^export \\w+ ${name}\\b[^{]*\\{(.*?)^\\}`, 'ms').exec(types)[1];
  const head = /^[A-Z]/.test(call) ? 'constructor' : `(?:export function )?${call}(?:<T>)?`;
  const lines = (/^[A-Z]/.test(call) ? body(call) : types).matchAll(new RegExp(`^ *${head}\\((.*)\\)(: .*)?;$`, 'gm'));
  return [...lines].map(([, list]) => {
    const parameters = declarations(list);
    const [, type] = /^(options|filter)$/.test(parameters.at(-1)[0]) ? parameters.pop() : [];
    const members = type && declarations(type.startsWith('{') ? type.slice(1, -1) : body(type));
    return { positional: parameters.map(([name]) => name), options: members?.map(([name]) => name) };
  });
}

const CALLS = Object.entries(table.calls).map(([name, kinds]) => ({
  call: camel(name),
  ...overloads(camel(name))[0],
  kinds: Object.entries(kinds)
    .filter(([argument]) => !table.only.python.includes(`${name}.${argument}`))
    .map(([argument, kind]) => [camel(argument), kind]),
}));

test('the table has every call, and every argument of the types', () => {
  const methods = Object.getOwnPropertyNames(Relay.prototype).filter((name) => name !== 'constructor');
  const others = [
    'Relay',
    'Nack',
    'Release',
    'signToken',
    'grant',
    'segment',
    'outboxRow',
    'outboxCancelGroup',
    'outboxRecheck',
  ];
  assert.deepEqual(CALLS.map(({ call }) => call).sort(), [...methods, ...others].sort());
  for (const { call, positional, options = [], kinds } of CALLS) {
    assert.deepEqual(kinds.map(([name]) => name).sort(), [...positional, ...options].sort(), call);
  }
});

test('the manual shows the signatures of the types', () => {
  const [, section] = /^## Signatures$(.*?)^## /ms.exec(read('../../../docs/packages.md'));
  const shown = [...section.matchAll(/^\| `.*` \| `(.*)` \|$/gm)].map(([, signature]) => signature);
  const declared = CALLS.map(({ call, positional, options }) => {
    const parameters = [...positional, ...(options ? [`{ ${options.join(', ')} }`] : [])];
    return `${/^[A-Z]/.test(call) ? 'new ' : ''}${call}(${parameters.join(', ')})`;
  });
  assert.deepEqual(
    shown.map((signature) => signature.replace(', ...settings', '')),
    declared,
  );
});

const REQUIRED = {
  ...Object.fromEntries(
    ['channel', 'name', 'queue', 'feed', 'cursor', 'group', 'user', 'id'].map((name) => [name, 'a:a']),
  ),
  url: 'http://wrs.invalid',
  secret: 'secret',
  data: 'text',
  cron: '@daily',
  method: 'POST',
  path: '/channels',
  channels: ['room:a'],
  messages: [{ channel: 'a:a', data: 'text' }],
  block: () => {},
  handler: () => {},
};
// Some options have an effect only beside another.
const BESIDE = {
  'publish.tracestate': { traceparent: 'parent' },
  'outboxRow.tracestate': { traceparent: 'parent' },
  'outboxRow.replace': { group: 'a' },
  'Release.pause': { delay: 60 },
};

function authorizeRequest() {
  const body = JSON.stringify({ type: 'authorize', data: { channels: ['room:a', 'room:b'] } });
  const timestamp = String(Math.floor(Date.now() / 1000));
  const signature = createHmac('sha256', 'key').update(`1.${timestamp}.${body}`).digest('base64');
  const headers = { 'webhook-id': '1', 'webhook-timestamp': timestamp, 'webhook-signature': `v1,${signature}` };
  return verifyAuthorize(btoa('key'), headers, body);
}

/** Returns the report of a worker whose handler throws what `create` returns. If the worker logs a fault, this throws that. */
async function reportOf(create) {
  const stop = new AbortController();
  let report;
  const fetch = async (request) => {
    if (request.url.endsWith('/leases')) return Response.json({ data: [{ lease: 'l', cursor: 'a-1', attempt: 1 }] });
    report = { url: request.url, ...(await request.json()), stack: undefined };
    return Response.json({ message: 'Success: done.', data: { pause: report.pause } });
  };
  const handler = () => {
    stop.abort();
    throw create();
  };
  warn.mock.resetCalls();
  await new Relay(REQUIRED.url, 'token', { fetch }).work('a:a', handler, { lease: 30, stop: stop.signal });
  if (!warn.mock.callCount()) return report;
  assert.deepEqual([report.url.split('/').at(-1), report.delay, report.at], ['nack', undefined, undefined]);
  throw new TypeError(format(...warn.mock.calls[0].arguments).split('\n')[0]);
}

/** Makes a call, and returns its requests or its result as text. A call that throws for its arguments must send nothing. */
async function effectOf(call, parameters) {
  const requests = [];
  const fetch = async (request) => {
    const body = (await request.text()).replace(/"(key|writer|worker)":"(~.*?|.{8,}?)"/g, (field, name, value) =>
      name === 'key' && !value.startsWith('~') ? field : '',
    );
    const url = decodeURIComponent(request.url.replaceAll('+', ' '));
    requests.push([request.method, url, request.headers.get('authorization'), body]);
    return Response.json({ message: 'No.' }, { status: 403, headers: { 'Content-Type': 'application/problem+json' } });
  };
  const relay = new Relay(REQUIRED.url, 'token', { fetch });
  const special = {
    Relay: async (...given) => {
      const mocked = mock.method(globalThis, 'fetch', fetch);
      await (async () => new Relay(...given).resume('a:a'))().finally(() => mocked.mock.restore());
    },
    Nack: (...given) => reportOf(() => new Nack(...given)),
    Release: (...given) => reportOf(() => new Release(...given)),
    signToken: (...given) => {
      const { iat, exp, ...claims } = JSON.parse(Buffer.from(signToken(...given).split('.')[1], 'base64url'));
      return { ...claims, sub: String(claims.sub), ttl: exp - iat };
    },
    grant: (...given) => authorizeRequest().grant(...given),
    segment: (id) => decodeURIComponent(segment(id).replaceAll('!', '%')),
    outboxRow,
    outboxCancelGroup,
    outboxRecheck,
    follow: (...given) => relay.follow(...given).open(),
    followFeed: (...given) => relay.followFeed(...given).open(),
  };
  try {
    return JSON.stringify(await (special[call] ?? relay[call].bind(relay))(...parameters));
  } catch (error) {
    if (error.status === 403) return JSON.stringify(requests);
    assert.deepEqual(requests, [], `${call} has thrown ${error} after a request`);
    throw error;
  }
}

const positionalOf = (positional, given = {}) =>
  positional.map((name) => (name in given ? given[name] : REQUIRED[name]));

for (const { call, positional, options, kinds } of CALLS) {
  for (const [name, declared] of kinds.filter(([, kind]) => kind !== 'any')) {
    const [kind, label] = [declared.replace('?', ''), `${call}.${name}`];
    // A `null` that lifted the limits of a token would be a leak. Python has no other value for a missing list.
    const takesNull = declared.endsWith('?') && kind !== 'list';
    const effect = (...value) => {
      const given = { ...BESIDE[label], ...(value.length && { [name]: value[0] }) };
      const rest = Object.entries(given).filter(([key]) => !positional.includes(key));
      return effectOf(call, [...positionalOf(positional, given), ...(options ? [Object.fromEntries(rest)] : [])]);
    };

    test(`${label} understands or refuses each value`, async () => {
      const plain = await effect();
      for (const { value: written, make, means = {}, only = 'node', for: limit = [kind] } of table.values) {
        if (only !== 'node' || !limit.includes(kind)) continue;
        const value = make ? MADE[make] : written;
        assert.notEqual(value, undefined, make);
        if (typeof value === 'string' && table.checked.map(camel).includes(label)) continue;
        if (value === null && takesNull) {
          assert.equal(await effect(null), plain);
        } else if (typeof value === 'string' && table.textual.includes(kind)) {
          const actual = await effect(value);
          assert.ok(actual !== plain && actual.includes(value), `${value} is not in ${actual}`);
        } else if (kind in means) {
          const actual = await effect(value);
          assert.equal(actual, await effect(means[kind]), inspect(value));
          assert.equal(actual === plain, table.local.map(camel).includes(label), inspect(value));
        } else {
          const named = { name: 'path segment', channels: 'path segment|channels' }[kind] ?? `\\b${name}s?\\b`;
          await assert.rejects(effect(value), { message: new RegExp(named, 'i') }, inspect(value));
        }
      }
    });
  }

  if (!options) continue;
  test(`the options of ${call} are a plain object`, async () => {
    const effect = (value) => effectOf(call, [...positionalOf(positional), value]);
    for (const value of [null, 30, 'all', true, [], () => {}, ...Object.values(MADE)]) {
      await assert.rejects(effect(value), { name: 'TypeError', message: /options of .* plain object/ }, inspect(value));
    }
    for (const value of [Object.create(null), runInNewContext('({})')]) {
      assert.equal(await effect(value), await effect({}));
    }
  });
}

test('an outbox row has the message that publish sends', async () => {
  const failure = (error) => [error.name, error.message];
  const ofRow = ([channel, data, options]) => ({ channels: [channel], data, ...JSON.parse(options) });
  // The key has left a comma behind.
  const ofRequests = ([[, , , body]]) => JSON.parse(body.replace(/,(?=[,}])/g, '')).messages[0];
  for (const name of Object.keys(table.calls.outbox_row).filter((each) => each !== 'channel')) {
    for (const { value, make } of table.values.filter(({ only = 'node' }) => only === 'node')) {
      // Only the server refuses these in a publish.
      if (typeof value === 'string' && table.checked.includes(`outbox_row.${name}`)) continue;
      if (name === 'delay' && (value === -2 || make === 'unsafe integer')) continue;
      const { data, ...options } = { data: 'text', ...BESIDE[`outboxRow.${name}`], [name]: make ? MADE[make] : value };
      const effect = (call) => effectOf(call, ['a:a', data, options]).then(JSON.parse);
      const [row, sent] = [effect('outboxRow').then(ofRow, failure), effect('publish').then(ofRequests, failure)];
      assert.deepEqual(await row, await sent, `${name}: ${inspect(make ?? value)}`);
    }
  }
});

test('an outbox row refuses what would not arrive', () => {
  for (const text of ['a\0b', 'a\ud83d']) {
    assert.throws(() => outboxRow('a:a', text), /PostgreSQL cannot store/);
    assert.deepEqual(JSON.parse(Buffer.from(outboxRow('a:a', [text])[1]).toString()), [text]);
  }
  assert.deepEqual(outboxRow('a:a', Uint8Array.of(0, 255)), ['a:a', 'AP8=', '{"type":"binary"}']);
  assert.throws(() => outboxRow('a:a', new Blob(['text'])), /cannot wait for a Blob/);
  assert.throws(() => outboxRow('a:a', 'text', { jobId: 7 }), /no option "jobId"/);
});

test('Release and schedule also take one object', async () => {
  const release = await effectOf('Release', [30, { pause: true }]);
  assert.match(release, /release","delay":"30000ms","pause":true/);
  assert.equal(await effectOf('Release', [{ delay: 30, pause: true }]), release);
  assert.throws(() => new Release(30, { delay: 30 }), /not as both/);
  assert.throws(() => new Release(30, { at: new Date() }), /not both/);
  assert.throws(() => new Release({ seconds: 30 }), /no option "seconds"/);
  assert.equal(
    await effectOf('schedule', ['digest', { queue: 'a:a', cron: '@daily', timezone: 'UTC' }]),
    await effectOf('schedule', ['digest', 'a:a', '@daily', { timezone: 'UTC' }]),
  );
});

test('a duration that is sent must be finite, and a week of Temporal has seven days', async () => {
  await assert.rejects(effectOf('pause', ['a:a', Infinity]), /seconds must be finite/);
  await assert.rejects(effectOf('signToken', ['secret', 'ada', { ttl: Infinity }]), /ttl must be finite/);
  assert.match(await effectOf('pause', ['a:a', Temporal.Duration.from('P1W1DT1H')]), /"694800000ms/);
});

describe('with a server', { timeout: PATIENCE_MS }, () => {
  let server;
  before(async () => {
    server = await startServer();
  });
  after(() => server.stop());

  test('a text is the same duration as for the server', async () => {
    const [{ relay }, queue] = [server, unique('jobs')];
    const add = (delay) => relay.request('POST', '/messages', { messages: [{ channels: [queue], data: '', delay }] });
    for (const [text, seconds] of table.durations) {
      if (seconds === null) {
        await assert.rejects(effectOf('pause', ['a:a', text]), /^TypeError: seconds must be/, text);
        if (text) await assert.rejects(add(text), { status: 400 }, text);
        continue;
      }
      assert.match(await effectOf('pause', ['a:a', text]), new RegExp(`"${seconds * 1000}ms`), text);
      const { due } = await relay.task(queue, (await add(text)).data[0].cursor);
      assert.ok(Math.abs(((due ?? Date.now()) - Date.now()) / 1000 - seconds) < 20, text);
    }
  });

  test('the durations that stay in the client take effect', async () => {
    const [{ relay }, queue, stop] = [server, unique('jobs'), new AbortController()];
    const { cursor } = await relay.publish(queue, 'task');
    await assert.rejects(relay.result(queue, cursor, { timeout: '50ms' }), /after 0.05 seconds/);
    const handler = ({ cancelled }) => {
      stop.abort();
      return once(cancelled, 'abort');
    };
    const timeLimit = Temporal.Duration.from({ milliseconds: 50 });
    await relay.work(queue, handler, { timeLimit, stopTimeout: '1h', stop: stop.signal });
    assert.match((await relay.task(queue, cursor)).error, /0\.05/);
  });

  test('JSON with a field "then" is no promise', async () => {
    const [{ relay }, room, rule] = [server, unique('room'), { if: 'paid', then: { call: 'mail' } }];
    await relay.publish(room, rule);
    assert.deepEqual((await relay.history(room))[0].json(), rule);
    await assert.rejects(relay.publish(room, { id: 1, then() {} }), TypeError);
  });
});

test('any value but its options can describe the failure of a Nack', () => {
  const errors = [404, { error: 'gone' }, new RangeError('gone'), null];
  const messages = errors.map((error) => new Nack(error, { dead: true }).message);
  assert.deepEqual(messages, ['404', "{ error: 'gone' }", 'RangeError: gone', '']);
  assert.throws(() => new Nack({ dead: true }), /error must be given before the options/);
});

test('an integer stays a number in a token', () => {
  assert.equal(JSON.parse(Buffer.from(signToken('secret', 1).split('.')[1], 'base64url')).sub, 1);
});
