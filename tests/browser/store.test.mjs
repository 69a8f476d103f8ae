// `wrs-client/store` in Node.js, against a real server, over both transports.

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { createClient } from '../../clients/js/store/index.js';
import { eventually } from './browser.mjs';
import { openGate } from './gate.mjs';
import { startNode } from './node_of_wrs.mjs';
import { describeOnTransports } from './transports.mjs';
import { PATIENCE_MS, SETTINGS, call, manage, sign } from './users.mjs';

const soon = (read, wanted) => eventually(read, wanted, PATIENCE_MS);
const texts = (view) => view.messages.map(({ data }) => data);
const isOpen = (...views) => soon(() => views.map(({ status }) => status), views.map(() => 'open'));
const allow = (channels) => [{ channels, may: ['receive', 'send'] }];
const NAMESPACES = JSON.stringify({
  ...JSON.parse(SETTINGS.WRS_NAMESPACES),
  room: { pattern: 'pub-sub', history: { size: 1000 }, presence: true, presenceState: true, wildcards: true, allow: allow('room:*') },
  short: { pattern: 'pub-sub', history: { size: 2 }, allow: allow('short:*') },
  stream: { pattern: 'pub-sub', history: { size: 1000 }, closable: true, allow: allow('stream:*') },
});

let node;
before(async () => { node = await startNode({ ...SETTINGS, WRS_NAMESPACES: NAMESPACES }); });
after(() => node?.stop());

let names = 0;
const unique = (...prefixes) => prefixes.map((prefix) => `${prefix}${names++}`);
const post = (channel, ...lines) => manage(node, 'POST', `/channels/${channel}/messages`, lines.join('\n'), { 'Content-Type': 'application/x-ndjson' });
const hasClients = (channel, count) => soon(async () => (await manage(node, 'GET', `/channels/${channel}`)).clients, count);
const statesOf = async (channel) => (await manage(node, 'GET', `/channels/${channel}/presence`)).flatMap(({ states }) => Object.values(states));

function clientOf(t, options) {
  const client = createClient({ url: node.origin, token: sign('ada'), ...options });
  t.after(client.close);
  return client;
}

// Adds a listener until the end of the test, or until `stop()`.
function watch(t, view) {
  view.stop = view.subscribe(() => {});
  t.after(view.stop);
  return view;
}

// A channel view that records its callbacks in `log`.
function logged(client, channel, options) {
  const log = [];
  const view = client.channel(channel, { ...options, onMessage: ({ data }) => log.push(data), onGap: ({ lost }) => log.push({ lost }) });
  return Object.assign(view, { log });
}

// Only one transport gets through. Otherwise an outage that ends just after a refused WebSocket opens the event stream, which a WebSocket
// then replaces. Without a history, each of the two is a gap.
async function gateOf(t, transport) {
  const gate = await openGate(node, transport === 'websocket' ? { events: 'refuse' } : { socket: 'refuse' });
  t.after(gate.close);
  // Runs `action` while the client is disconnected.
  gate.outage = async (client, action) => {
    gate.isDown = true;
    gate.cut();
    await soon(() => client.status, 'connecting');
    await action();
    gate.isDown = false;
  };
  return gate;
}

// A live view whose loads the test settles. `load(number)` waits for one of them, counting from 1.
function manualLive(t, client, channel, apply) {
  const loads = [];
  const view = watch(t, client.live(channel, { apply, load: ({ signal }) => new Promise((resolve, reject) => loads.push({ signal, resolve, reject })) }));
  const load = (number) => soon(() => loads.length, number).then(() => loads[number - 1]);
  const shows = (data, isStale = false) => soon(() => [view.data, view.isStale], [data, isStale]);
  return { view, loads, load, shows };
}

// Publishes, and waits until the client has the messages.
async function deliver(witness, channel, ...lines) {
  await post(channel, ...lines);
  await soon(() => witness.log.at(-1), lines.at(-1));
}

const append = (list, { data }) => [...list, data];

describeOnTransports('the store', { concurrency: true }, (transport) => {
  test('a listener is called at once, and one that leaves at once opens nothing', async (t) => {
    const client = clientOf(t, { token: assert.fail });
    const load = t.mock.fn();
    for (const view of [client, client.channel('room:1'), client.presence('room:1'), client.stream('room:1'), client.live('room:1', { load })]) {
      const seen = [];
      view.subscribe((snapshot) => seen.push(snapshot))();
      await nextTurn();
      assert.deepEqual([seen.length, seen[0] === view.get(), client.relay, load.mock.callCount()], [1, true, null, 0]);
    }
  });

  test('live: without apply, the messages during a load cause one more', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const witness = watch(t, logged(client, room));
    await isOpen(witness);
    const { view, loads, load, shows } = manualLive(t, client, room);
    const first = await load(1);
    await deliver(witness, room, '1', '2', '3');
    assert.deepEqual([loads.length, first.signal.aborted], [1, false]);
    first.resolve('first');
    await shows('first', true);
    (await load(2)).resolve('second');
    await shows('second');
    view.update(() => 'an old response');
    await shows('an old response', true);
    (await load(3)).resolve('third');
    await shows('third');
  });

  test('live: an exception in apply and a full buffer each cause a reload', async (t) => {
    const [client, [live]] = [clientOf(t), unique('live:')];
    const report = t.mock.method(console, 'error', () => {});
    const witness = watch(t, logged(client, live));
    await isOpen(witness);
    const { load, shows } = manualLive(t, client, live, (count, { data }) => (data === '0' ? assert.fail() : count + 1));
    (await load(1)).resolve(0);
    await post(live, '0');
    const second = await load(2);
    for (let batch = 1; batch <= 11; batch += 1) await deliver(witness, live, ...Array(908).fill('1'), `${batch + 1}`);
    assert.equal(second.signal.aborted, false, '9,999 messages fit');
    await post(live, '1');
    (await load(3)).resolve(10);
    await shows(10);
    assert.deepEqual([second.signal.aborted, report.mock.callCount()], [true, 1]);
  });

  test('live: a failed load sets error, and is retried', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    await isOpen(watch(t, client.channel(room)));
    const { view, load, shows } = manualLive(t, client, room);
    (await load(1)).reject(new Error('The database is down.'));
    await soon(() => view.error?.message, 'The database is down.');
    (await load(2)).resolve('rows');
    await shows('rows');
    assert.equal(view.error, null);
  });

  test('live: loads without a subscription, again when it opens, and is cleared by a refusal', async (t) => {
    const gate = await gateOf(t, transport);
    gate.isDown = true;
    const [client, [room]] = [clientOf(t, { url: gate.origin }), unique('room:')];
    let stored = 'early';
    const view = watch(t, client.live(room, { load: () => stored }));
    const shows = (data, isStale = false) => soon(() => [view.data, view.isStale], [data, isStale]);
    await shows('early', true);
    stored = 'current';
    gate.isDown = false;
    await shows('current');
    await client.refresh(sign('ada', { wrs: { receive: ['live:*'] } }));
    await soon(() => [view.data, view.status, view.error?.code], [undefined, 'closed', 4403]);
    await client.refresh(sign('ada'));
    await shows('current');
  });

  test('live: a pause aborts the load, and a history replaces the reload', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const witness = watch(t, logged(client, room));
    await isOpen(witness);
    const { view, load, shows } = manualLive(t, client, room, append);
    const first = await load(1);
    view.stop();
    await soon(() => first.signal.aborted, true);
    watch(t, view);
    (await load(2)).resolve([]);
    await shows([]);
    view.stop();
    await deliver(witness, room, '1');
    watch(t, view);
    await soon(() => view.data, ['1']);
  });

  test('each view has its own start, and all share one subscription', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const { cursor } = await post(room, '1');
    await post(room, '2', '3', '4');
    const views = [-1, 'now', 'all', cursor, -2].map((since) => watch(t, logged(client, room, { since })));
    await isOpen(...views);
    await post(room, '5');
    await soon(() => views.map(({ log }) => log.join('')), ['45', '5', '12345', '2345', '345']);
    const [late, copy] = [watch(t, logged(client, room, { since: -3 })), watch(t, logged(client, room))];
    await isOpen(late, copy);
    await post(room, '6');
    await soon(() => [...views, late, copy].map(({ log }) => log.join('')), ['456', '56', '123456', '23456', '3456', '3456', '6']);
    await soon(() => texts(copy).join(''), '123456');
    await hasClients(room, 1);
    assert.equal(client.relay.transport, transport);
  });

  test('a paused view resumes from its cursor, and gaps are counted per view', async (t) => {
    const [client, [short]] = [clientOf(t), unique('short:')];
    const [paused, running] = [watch(t, logged(client, short)), watch(t, logged(client, short))];
    await isOpen(paused, running);
    for (const lines of [['1', '2'], ['3', '4', '5'], ['6', '7', '8', '9']]) {
      paused.stop();
      await nextTurn();
      for (const line of lines) await deliver(running, short, line);
      watch(t, paused);
      await soon(() => texts(paused), lines.slice(-2));
    }
    assert.deepEqual(paused.log, ['1', '2', { lost: 1 }, '4', '5', { lost: 2 }, '8', '9']);
    assert.deepEqual([paused.gaps, paused.hasGap, running.gaps, running.log.join('')], [2, true, 0, '123456789']);
  });

  test('a reset while a view is paused is a gap only for that view', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const paused = watch(t, logged(client, room));
    await isOpen(paused);
    await deliver(paused, room, '1');
    paused.stop();
    await hasClients(room, 0);
    await manage(node, 'DELETE', `/channels/${room}`);
    await post(room, '2');
    const running = watch(t, logged(client, room, { since: 'all' }));
    await soon(() => running.log, ['2']);
    watch(t, paused);
    await isOpen(paused);
    await post(room, '3');
    await soon(() => [paused.log, running.log], [['1', { lost: null }, '2', '3'], ['2', '3']]);
  });

  test('without a history, a pause and a reconnect are gaps that keep the messages', async (t) => {
    const gate = await gateOf(t, transport);
    const [client, [live]] = [clientOf(t, { url: gate.origin }), unique('live:')];
    const view = watch(t, logged(client, live, { since: -50 }));
    await isOpen(view);
    await deliver(view, live, '1');
    view.stop();
    watch(t, view);
    await deliver(view, live, '2');
    assert.equal(view.gaps, 0, 'a listener that returns at once is no pause');
    view.stop();
    await nextTurn();
    watch(t, view);
    await soon(() => view.gaps, 1);
    await gate.outage(client, () => {});
    await soon(() => [view.gaps, texts(view)], [2, ['1', '2']]);
    if (transport === 'websocket') return;
    // Another subscription reopens the event stream.
    watch(t, client.channel('room:other'));
    await soon(() => view.gaps, 3);
  });

  test('a late wildcard view gets the latest values', async (t) => {
    const [client, [prefix]] = [clientOf(t), unique('room:')];
    await post(`${prefix}:a`, '1', '2');
    await post(`${prefix}:b`, '3');
    const first = watch(t, logged(client, `${prefix}:*`, { since: -1 }));
    await soon(() => first.log.toSorted(), ['2', '3']);
    const second = watch(t, logged(client, `${prefix}:*`, { since: -1 }));
    await post(`${prefix}:c`, '4');
    await soon(() => [first.log.toSorted(), second.log.toSorted()], [['2', '3', '4'], ['2', '3', '4']]);
  });

  test('an invalid since closes only its own view', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const [valid, invalid] = [-5, 'yesterday'].map((since) => watch(t, logged(client, room, { since })));
    await soon(() => [valid.status, invalid.status, invalid.error?.code], ['open', 'closed', 4400]);
    await deliver(valid, room, '1');
  });

  test('a stream view survives a pause, and a late one reads the closed stream', async (t) => {
    const [client, [stream]] = [clientOf(t), unique('stream:')];
    const view = watch(t, client.stream(stream));
    await post(stream, '{"text":"a"}');
    await soon(() => view.text, 'a');
    view.stop();
    await hasClients(stream, 0);
    await post(stream, '{"text":"b"}');
    await manage(node, 'POST', `/channels/${stream}/close`, '{"end":"done"}');
    const views = [watch(t, client.channel(stream)), watch(t, view), watch(t, client.stream(stream))];
    await soon(() => views.map(({ status, text }) => [status, text]), [['closed', undefined], ['done', 'ab'], ['done', 'ab']]);
  });

  test('a presence state ends with a pause, and returns with its view', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const online = client.presence(room);
    online.setState('here');
    await isOpen(watch(t, online), watch(t, client.channel(room)));
    await soon(() => statesOf(room), ['here']);
    online.stop();
    await soon(() => statesOf(room), []);
    watch(t, online);
    await soon(() => statesOf(room), ['here']);
  });

  for (const cause of ['retry()', 'a new view', 'refresh()', 'a token that the connection has fetched']) {
    test(`a refused channel is retried after ${cause}`, async (t) => {
      const [user, stream] = unique('ada', 'stream:');
      let token = sign(user, { wrs: { receive: ['room:*'] } });
      const client = clientOf(t, { token: () => token });
      await post(stream, '{"text":"a"}');
      const [raw, answer] = [watch(t, client.channel(stream, { since: 'all' })), watch(t, client.stream(stream))];
      await soon(() => [raw.status, raw.error?.code, answer.status], ['closed', 4403, 'failed']);
      const refusal = raw.error;
      if (cause === 'retry()' || cause === 'a new view') {
        if (cause === 'retry()') raw.retry();
        else watch(t, client.presence(stream));
        // The same token is refused again.
        return soon(() => [raw.error !== refusal, raw.error?.code], [true, 4403]);
      }
      token = sign(user);
      await (cause === 'refresh()' ? client.refresh() : client.relay.refresh());
      await soon(() => [raw.messages.length, raw.error, answer.text, answer.status], [1, null, 'a', 'streaming']);
    });
  }

  test('refresh() succeeds on a connection that has no token and gets none', async (t) => {
    const [client, [room]] = [clientOf(t, { token: () => null }), unique('room:')];
    watch(t, client.channel(room));
    await soon(() => client.status, 'open');
    await client.refresh();
  });

  test('views continue from their cursors after close() and retry()', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const view = watch(t, logged(client, room));
    await isOpen(view);
    await deliver(view, room, '1');
    client.close();
    await assert.rejects(view.publish('late'), /closed/);
    await soon(() => [client.status, view.status], ['closed', 'closed']);
    await post(room, '2');
    client.retry();
    await soon(() => [view.log, view.status], [['1', '2'], 'open']);
  });

  // The next user, and how the client learns of the change after its token function has.
  const CHANGES = {
    'another user': ['bob', (client) => client.refresh()],
    'a logout': [null, (client) => client.refresh()],
    'a string for another user': ['bob', (client) => client.refresh(sign('bob'))],
    'no token': [null, (client) => client.refresh(null)],
    'another user after close()': ['bob', (client) => {
      client.close();
      client.retry();
    }],
  };
  for (const [name, [user, change]] of Object.entries(CHANGES)) {
    test(`${name} clears all views`, async (t) => {
      const [room] = unique('room:');
      let token = sign('ada');
      const client = watch(t, clientOf(t, { token: () => token }));
      const [active, paused, online] = [client.channel(room), client.channel(room), client.presence(room)].map((view) => watch(t, view));
      const live = watch(t, client.live(room, { load: () => (client.user ? [client.user] : Promise.reject(new Error('Log in.'))) }));
      await isOpen(active, paused);
      online.setState('ada is here');
      await active.publish('1');
      await soon(() => [texts(active), texts(paused), live.data], [['1'], ['1'], ['ada']]);
      paused.stop();
      const [ofAda, liveOfAda] = [active.get(), live.get()];

      token = user && sign(user);
      await change(client);
      await soon(() => [client.user, texts(active), texts(paused), live.data], [user, [], [], user ? [user] : undefined]);
      await assert.rejects(ofAda.publish('2'), { status: 0 });
      liveOfAda.update(() => ['saved by ada']);
      assert.notDeepEqual(live.data, ['saved by ada']);
      if (!user) return;
      await isOpen(active);
      await active.publish('3');
      await soon(() => active.messages.map((message) => [message.user, message.data]), [['bob', '3']]);
      assert.deepEqual(await statesOf(room), []);
    });
  }

  test('live: changes during a load are applied to its result in order', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    const witness = watch(t, logged(client, room));
    await isOpen(witness);
    const { view, load, shows } = manualLive(t, client, room, append);
    const seen = new Set();
    t.after(view.subscribe(({ data }) => seen.add(data)));
    const first = await load(1);
    await deliver(witness, room, '1');
    view.update((list) => [...list, 'saved']);
    await deliver(witness, room, '2');
    first.resolve(['loaded']);
    await shows(['loaded', '1', 'saved', '2']);
    assert.equal(seen.size, 2, 'one update shows the result with all changes');
    await post(room, '3');
    await shows(['loaded', '1', 'saved', '2', '3']);
  });

  for (const [cause, prefix] of [['a gap', 'short:'], ['a reconnect without a history', 'live:']]) {
    test(`live: ${cause} aborts the running load, and loads again`, async (t) => {
      const gate = await gateOf(t, transport);
      const [client, [channel]] = [clientOf(t, { url: gate.origin }), unique(prefix)];
      await isOpen(watch(t, client.channel(channel)));
      const { view, load, shows } = manualLive(t, client, channel, (data) => data);
      (await load(1)).resolve('first');
      await shows('first');
      view.reload();
      const aborted = await load(2);
      await gate.outage(client, () => post(channel, '1', '2', '3').then(() => shows('first', true)));
      (await load(3)).resolve('third');
      aborted.resolve('second');
      await shows('third');
      assert.ok(aborted.signal.aborted);
    });
  }

  test('live: load gets the previous data, but not that of the previous user', async (t) => {
    const [client, [room]] = [clientOf(t), unique('room:')];
    await isOpen(watch(t, client.channel(room)));
    const view = watch(t, client.live(room, { interval: 0.05, load: ({ previous = [] }) => [...previous, client.user] }));
    await soon(() => view.data, ['ada']);
    await post(room, '1');
    await soon(() => view.data, ['ada', 'ada']);
    await client.refresh(sign('bob'));
    await soon(() => [view.data?.at(-1), view.data?.includes('ada')], ['bob', false]);
  });

  test('without a subscription, the client learns of a login and of a revocation', async (t) => {
    const [user] = unique('ada');
    let token = null;
    const [fixed, late] = [sign(user), () => token].map((source) => watch(t, clientOf(t, { token: source })));
    await isOpen(fixed, late);
    token = sign(user);
    await late.refresh();
    await soon(() => [fixed.user, late.user], [user, user]);
    token = null;
    await manage(node, 'POST', '/revocations', JSON.stringify({ user }));
    await soon(() => [fixed.status, fixed.error?.code, late.user], ['closed', 4401, null]);
  });

  test('if all channels are refused, each has its own reason, and the client knows its user', async (t) => {
    const client = watch(t, clientOf(t));
    const views = ['user:other', 'room::'].map((channel) => watch(t, client.channel(channel)));
    await soon(() => [client.user, client.status, ...views.map(({ error }) => error?.code)], ['ada', 'open', 4403, 4400]);
  });

  // How a channel is lost, and the resulting status of its stream view.
  const LOSSES = {
    withdrawn: [(client, _, user) => client.refresh(() => sign(user, { jti: unique('')[0], wrs: { receive: ['room:*'] } })), 'failed'],
    deleted: [(_, channel) => manage(node, 'DELETE', `/channels/${channel}`), 'stopped'],
    closed: [(_, channel) => manage(node, 'POST', `/channels/${channel}/close`), 'stopped'],
  };
  for (const [name, [lose, status]] of Object.entries(LOSSES)) {
    test(`the client continues after its last channel is ${name}, until an operator disconnects it`, async (t) => {
      const [user, stream, room] = unique('ada', 'stream:', 'room:');
      const client = watch(t, clientOf(t, { token: () => sign(user) }));
      const view = watch(t, client.stream(stream));
      await post(stream, '{"text":"a"}');
      await soon(() => view.text, 'a');
      await lose(client, stream, user);
      await soon(() => view.status, status);
      const next = watch(t, client.channel(room));
      await isOpen(client, next);
      next.stop();
      await hasClients(room, 0);
      await soon(async () => {
        // The list can still have an event stream that was just replaced.
        for (const { client: id } of await manage(node, 'GET', `/connections?user=${user}`)) await call(node, 'DELETE', `/connections/${id}?reconnect=false`);
        return [client.status, client.error?.code];
      }, ['closed', 4403]);
    });
  }

  for (const [kind, prefix] of [['with a history', 'room:'], ['without a history', 'live:']]) {
    test(`views return after their channel ${kind} was deleted, and a live view keeps its data`, async (t) => {
      const [client, [channel]] = [clientOf(t), unique(prefix)];
      const [messages, online] = [watch(t, logged(client, channel)), watch(t, client.presence(channel))];
      await isOpen(messages);
      const { load, shows } = manualLive(t, client, channel, append);
      (await load(1)).resolve(['old']);
      await shows(['old']);
      await manage(node, 'DELETE', `/channels/${channel}`);
      const second = await load(2);
      await shows(['old'], true);
      second.resolve(['new']);
      await deliver(messages, channel, '1');
      await shows(['new', '1']);
      await isOpen(online);
      assert.deepEqual([messages.log, messages.error], [[{ lost: null }, '1'], null]);
    });
  }

  test('a view waits for a channel that only an operator can create again, and that then has no history', async (t) => {
    const [channel] = unique('manual:');
    const client = clientOf(t, { token: sign('ada', { wrs: { receive: ['manual:*'] } }) });
    const create = (history) => manage(node, 'PUT', `/channels/${channel}`, JSON.stringify({ pattern: 'pub-sub', history }));
    let stored = 'old';
    const view = watch(t, client.live(channel, { load: () => stored }));
    const shows = (...wanted) => soon(() => [view.data, view.status, view.error?.code], wanted);
    await shows(undefined, 'closed', 4404);
    await create(true);
    view.retry();
    await shows('old', 'open', undefined);
    await manage(node, 'DELETE', `/channels/${channel}`);
    await shows('old', 'connecting', 4404);
    const { error } = view;
    await soon(() => view.error !== error, true);
    stored = 'new';
    await create();
    await shows('new', 'open', undefined);
  });

  // The tokens before and after a change of the user.
  const OFFLINE_CHANGES = {
    'a logout': [sign('ada'), null],
    'a logout from a token without sub': [sign(undefined), null],
    'another user': [sign('ada'), sign('bob')],
  };
  for (const [name, [first, second]] of Object.entries(OFFLINE_CHANGES)) {
    for (const isClosed of [false, true]) {
      test(`refresh() clears the views at ${name} while wrs is unreachable${isClosed ? ', after close()' : ''}`, async (t) => {
        const gate = Object.assign(await gateOf(t, transport), { isDown: true });
        let token = first;
        const client = clientOf(t, { url: gate.origin, token: () => token });
        const view = watch(t, client.live('room:offline', { load: () => 'private' }));
        await nextTurn();
        view.reload();
        await soon(() => view.data, 'private');
        if (isClosed) client.close();
        token = second;
        const refreshed = client.refresh();
        // The next attempt to connect would notice the change too, so the test does not wait.
        await nextTurn();
        assert.equal(view.data, undefined);
        await refreshed;
      });
    }
  }
});

for (const block of ['refuse', 'hold']) {
  test(`a client can publish through a proxy that lets no stream pass (${block})`, async (t) => {
    const gate = await openGate(node, { socket: 'refuse', events: block });
    t.after(gate.close);
    // The client waits five seconds for a stream that is held back.
    const { setTimeout } = globalThis;
    t.mock.method(globalThis, 'setTimeout', (run, ms, ...rest) => setTimeout(run, ms === 5000 ? 50 : ms, ...rest));
    assert.match((await clientOf(t, { url: gate.origin }).channel(unique('room:')[0]).publish('1')).cursor, /-1$/);
  });
}

test('live: a load that never settles fails after a minute', async (t) => {
  const [client, [room]] = [clientOf(t), unique('room:')];
  await isOpen(watch(t, client.channel(room)));
  const { view, load, shows } = manualLive(t, client, room);
  (await load(1)).resolve('rows');
  await shows('rows');
  t.mock.timers.enable({ apis: ['setTimeout'] });
  view.reload();
  t.mock.timers.tick(60_000);
  t.mock.timers.tick(100);
  t.mock.timers.reset();
  assert.match(view.error.message, /60 seconds/);
});
