// Crowds of pages with a backend of limited capacity, and the rules for the token function, on simulated time.
/* global Response */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { editedCopy } from '../interop/model/mutants.mjs';
import { CLIENTS, RELAY, jwtOf, simulate } from './crowd.mjs';

const PAGES = 400;
// The longest backoffs, in seconds.
const [RECONNECT_BACKOFF, LOAD_BACKOFF] = [20, 30];

/** Requires that all pages work within twice the time that the backend needs, plus their longest backoff. */
async function requireRecovery({ backend, untilAll }, pages, backoff, requestsPerPage = 1) {
  const limit = (2 * pages.length * requestsPerPage) / backend.perSecond + backoff;
  const seconds = await untilAll(pages, limit);
  assert.ok(seconds <= limit, `${pages.filter((works) => works()).length} of ${pages.length} pages work after ${limit} s`);
}

const afterRestart = (perSecond, hasWebSockets) => async (world) => {
  world.relay.hasWebSockets = hasWebSockets;
  const pages = await world.openPages(PAGES, perSecond);
  await world.restart(1);
  await requireRecovery(world, pages, RECONNECT_BACKOFF);
};

const duringOutage = (proxyResponse) => async (world) => {
  world.relay.proxyResponse = proxyResponse;
  const pages = await world.openPages(100, 20);
  await world.restart(100);
  assert.equal(world.backend.requests.length, pages.length, 'each page calls its token function once');
  await requireRecovery(world, pages, RECONNECT_BACKOFF);
};

const CROWDS = {
  'pages return after a restart': afterRestart(10, true),
  'pages return after a restart, without WebSockets': afterRestart(10, false),
  'pages return after a restart, although a token takes minutes': afterRestart(2, true),
  async 'pages return although a proxy gives up on some of their requests'(world) {
    const pages = await world.openPages(PAGES, 10);
    world.backend.proxySeconds = 30;
    await world.restart(1);
    await requireRecovery(world, pages, RECONNECT_BACKOFF);
  },

  'pages spare the backend during an outage': duringOutage(null),
  "a proxy's 502 is not a node": duringOutage(() => new Response('Bad Gateway', { status: 502 })),
  "a proxy's 404 is not a node": duringOutage(() => new Response('404 page not found', { status: 404 })),
  "a proxy's 200 is not a node": duringOutage(() => new Response('<title>Maintenance</title>')),

  async 'refreshes are spread, and no token expires'({ openPages, clock, backend, relay }) {
    await openPages(PAGES, 20, 300);
    await clock.pass(320);
    const busiest = Math.max(...backend.requests.map((start) => backend.requests.filter((at) => at >= start && at < start + 1000).length));
    assert.deepEqual([backend.requests.length, relay.expiries], [PAGES, 0]);
    assert.ok(busiest <= PAGES / 10, `${busiest} requests in one second`);
  },

  async 'views become current, although a load takes minutes'(world) {
    const pages = await world.openViews(PAGES, 2);
    await world.restart(1);
    await requireRecovery(world, pages, LOAD_BACKOFF);
  },

  async 'views become current where tokens and loads share the backend'(world) {
    const pages = await world.openViews(PAGES, 10, { hasTokenFunction: true });
    await world.restart(1);
    await requireRecovery(world, pages, LOAD_BACKOFF, 2);
  },
};

for (const [name, scenario] of Object.entries(CROWDS)) test(name, () => simulate(scenario));

// Each mutant names the crowd that must notice it, and has the edits for a copy of the clients.
const MUTANTS = {
  'late tokens are discarded': ['pages return after a restart', [
    ['js/src/connect/token-source.js', 'REPEAT_MS = 30_000', 'REPEAT_MS = 12_500'],
    ['js/src/connect/token-source.js', 'call < this.#lastReturned', 'call < this.#lastCall'],
  ]],
  'each transport calls the token function': ['pages spare the backend during an outage', [
    ['js/src/connect/transports.js', 'const requested = subscriptions()', 'await auth.nextToken(true);\n  const requested = subscriptions()'],
  ]],
  'each round calls the token function': ['pages spare the backend during an outage', [['js/src/link.js', '!probes ||', 'true ||']]],
  'any 200 counts as a node': ["a proxy's 200 is not a node", [['js/src/connect/probes.js', '.then(readSuccess)', '']]],
  'refreshes are not spread': ['refreshes are spread, and no token expires', [['js/src/connect/authenticator.js', 'Math.random()', '0']]],
  'an overdue load is aborted': ['views become current, although a load takes minutes', [
    ['js/store/live.js', 'setTimeout(this.#repeat,', 'setTimeout(this.#reload,'],
  ]],
};

for (const [name, [crowd, edits]] of Object.entries(MUTANTS)) {
  test(`a crowd notices the mutant: ${name}`, () => (
    assert.rejects(simulate(CROWDS[crowd], editedCopy(name, CLIENTS, edits)), assert.AssertionError)));
}

const [ADA, BOB] = [jwtOf({ sub: 'ada' }), jwtOf({ sub: 'bob' })];

/** Declares a test of one connection. The test settles the `calls` of its token function, and the first has started. */
function testPage(name, scenario) {
  test(name, () => simulate(async (world) => {
    const [calls, errors] = [[], []];
    const page = world.connect(RELAY, { token: () => new Promise((resolve, reject) => { calls.push({ resolve, reject }); }) });
    page.onerror = ({ message }) => errors.push(message);
    const pass = (seconds) => world.clock.pass(seconds);
    const answer = (index, token) => {
      calls.at(index)[token instanceof Error ? 'reject' : 'resolve'](token);
      return pass(0.1);
    };
    await pass(0);
    await scenario({ ...world, page, calls, errors, pass, answer });
  }));
}

/** Lets the page connect, and then lose the relay and fail one round. */
async function failRound({ answer, pass, relay }) {
  await answer(0, ADA);
  relay.stop();
  await pass(1);
  await answer(1, ADA);
}

testPage('a silent token function is reported and called every 30 s, and its first result counts', async ({ page, calls, errors, pass, answer }) => {
  await pass(29.9);
  assert.deepEqual([calls.length, errors], [1, []]);
  await pass(30.2);
  assert.deepEqual([calls.length, errors], [3, Array(2).fill('The token function has not returned within 30 seconds.')]);
  await answer(0, ADA);
  assert.equal(page.user, 'ada');
  await pass(100);
  assert.deepEqual([calls.length, errors.length, page.readyState], [3, 2, 1]);
});

for (const [name, failing, callCount] of [['an earlier', 0, 2], ['the latest', 1, 3]]) {
  testPage(`after a failure of ${name} call, the other still counts`, async ({ page, calls, pass, answer }) => {
    await pass(30);
    await answer(failing, new Error('504'));
    await pass(5);
    await answer(1 - failing, ADA);
    assert.deepEqual([page.user, calls.length], ['ada', callCount]);
  });
}

for (const [name, late, current, user] of [['a logout', ADA, null, null], ['a login', null, BOB, 'bob'], ['another login', ADA, BOB, 'bob']]) {
  testPage(`a late result does not undo ${name}`, async ({ page, calls, relay, pass, answer }) => {
    // The round continues with an event stream, which takes the latest token when it starts.
    relay.hasWebSockets = false;
    page.subscribe('room:1');
    page.refresh().catch(() => {});
    calls[1].resolve(current);
    await answer(0, late);
    await pass(1);
    assert.deepEqual([page.readyState, page.user], [1, user]);
  });
}

testPage('a logout counts, also if its call has started before the first token arrived', async ({ page, answer }) => {
  const refreshed = assert.rejects(page.refresh(), /closed/);
  await answer(0, ADA);
  await answer(1, null);
  await refreshed;
  assert.equal(page.readyState, 3);
});

testPage('refresh() calls the function at once, and takes no older result', async ({ page, calls, answer }) => {
  let isRefreshed = false;
  page.refresh().then(() => { isRefreshed = true; });
  assert.equal(calls.length, 2);
  await answer(0, ADA);
  assert.deepEqual([page.readyState, isRefreshed], [1, false]);
  await answer(1, ADA);
  assert.ok(isRefreshed);
});

testPage('close() ends the wait for a token', async ({ page, calls, errors, pass }) => {
  const refreshed = assert.rejects(page.refresh(), /closed/);
  page.close();
  await pass(100);
  await refreshed;
  assert.deepEqual([calls.length, errors], [2, []]);
});

testPage('a round shares the running call of a refresh before the expiry', async ({ page, calls, relay, pass, answer }) => {
  await answer(0, jwtOf({ sub: 'ada', exp: 10 }));
  await pass(12);
  assert.deepEqual([relay.expiries, page.readyState, calls.length], [1, 0, 2]);
  await answer(1, ADA);
  await pass(30);
  assert.deepEqual([page.readyState, calls.length], [1, 2]);
});

testPage('coming back online repeats a running call, and becoming visible does not', async ({ page, calls, dispatch, answer }) => {
  dispatch('pageshow');
  assert.equal(calls.length, 1);
  dispatch('online');
  await answer(1, ADA);
  assert.equal(page.readyState, 1);
});

testPage('coming back online needs no probe', async (world) => {
  await failRound(world);
  world.dispatch('online');
  assert.equal(world.calls.length, 3);
});

testPage('a logout is noticed after two minutes of an outage', async (world) => {
  await failRound(world);
  await world.pass(119);
  assert.equal(world.calls.length, 2);
  await world.pass(1 + RECONNECT_BACKOFF);
  await world.answer(2, null);
  assert.equal(world.page.readyState, 3);
});

for (const [name, network, seconds] of [
  ['only WebSockets pass', { blocksHttp: true }, 2],
  ['only HTTP passes', { hasWebSockets: false }, 2],
  ['every probe is blocked', { blocksProbes: true }, 120 + RECONNECT_BACKOFF],
]) {
  testPage(`a page returns with a fresh token where ${name}`, async (world) => {
    const fresh = jwtOf({ sub: 'ada', jti: 2 });
    await failRound(world);
    Object.assign(world.relay, { isUp: true, ...network });
    await world.pass(seconds);
    await world.answer(2, fresh);
    assert.deepEqual([world.page.readyState, world.relay.tokens], [1, [ADA, fresh]]);
  });
}

testPage('refresh() does not wait for blocked probes', async (world) => {
  await failRound(world);
  Object.assign(world.relay, { isUp: true, blocksProbes: true });
  const refreshed = world.page.refresh();
  await world.answer(2, ADA);
  await world.pass(2);
  await world.answer(3, ADA);
  await refreshed;
});

testPage('a round calls the function once for all transports, and a later upgrade calls it again', async ({ page, calls, relay, pass, answer }) => {
  const fresh = jwtOf({ sub: 'ada', jti: 2 });
  relay.hasWebSockets = false;
  await answer(0, ADA);
  await pass(290);
  assert.deepEqual([page.transport, calls.length], ['sse', 1]);
  relay.hasWebSockets = true;
  await pass(45);
  await answer(1, fresh);
  assert.deepEqual([page.transport, relay.tokens], ['websocket', [ADA, fresh]]);
});

test('a token that lasts for two seconds is refreshed in time', () => simulate(async ({ connect, clock, relay }) => {
  connect(RELAY, { token: () => jwtOf({ sub: 'ada', exp: clock.now / 1000 + 2 }) });
  await clock.pass(100);
  assert.deepEqual([relay.tokens.length, relay.expiries], [1, 0]);
}));

test('the token function may close its connection', () => simulate(async ({ connect, clock }) => {
  const events = [];
  const page = connect(RELAY, { token: () => page.close() });
  page.onopen = page.onerror = page.onclose = ({ type }) => events.push(type);
  await clock.pass(60);
  assert.deepEqual(events, ['close']);
}));
