// The timing of a live view's loads, on a fake clock and without a server. store.test.mjs runs live views on every transport.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { LiveProjection } from '../../clients/js/store/live.js';

const STEP_MS = 50;
const HOST = { invalidate() {}, update() {} };

/** Returns an open view that has loaded once. Its data is the number of commits, and `loads` has the start time of each later load. */
async function openView(t, { loadMs = 0, ...options }) {
  let [now, commits] = [0, 0];
  t.mock.timers.enable({ apis: ['setTimeout'] });
  t.mock.method(performance, 'now', () => now);
  t.mock.method(Math, 'random', () => 1);
  t.mock.method(console, 'error', () => {});
  const loads = [];
  function load() {
    const data = commits;
    loads.push(now);
    return loadMs ? new Promise((resolve) => { setTimeout(() => resolve(data), loadMs); }) : data;
  }
  const projection = new LiveProjection(HOST, { load, ...options });
  const view = {
    projection,
    loads,
    get: () => projection.snapshot({ status: 'open', error: null }),
    shows: (...wanted) => assert.deepEqual([view.get().data, view.get().isStale], wanted),
    async commit() {
      projection.handle({ type: 'message', data: ++commits });
      await nextTurn();
    },
    async pass(ms, beforeEachStep = nextTurn) {
      for (const end = now + ms; now < end;) {
        await beforeEachStep();
        now += STEP_MS;
        t.mock.timers.tick(STEP_MS);
        await nextTurn();
      }
    },
  };
  projection.resume();
  projection.handle({ type: 'open' });
  await view.pass(loadMs + STEP_MS);
  loads.length = now = 0;
  return view;
}

for (const [name, options, wanted] of [
  ['without an interval, each message causes a load', {}, Array.from({ length: 50 }, (_, index) => index * STEP_MS)],
  ['an interval spaces the loads from the first message to the last', { interval: 1 }, [0, 1000, 2000, 3000]],
  ['an interval also applies to the messages during a load', { interval: 1, loadMs: 200 }, [0, 1000, 2000, 3000]],
  ['an interval does not abort a slower load', { interval: 1, loadMs: 1500 }, [0, 1500, 3000]],
]) {
  test(name, async (t) => {
    const view = await openView(t, options);
    await view.pass(2500, view.commit);
    assert.equal(view.get().isStale, Boolean(options.interval));
    await view.pass(5000);
    assert.deepEqual(view.loads, wanted);
    view.shows(50, false);
  });
}

for (const [name, act] of Object.entries({
  'reload()': (view) => view.get().reload(),
  'update()': (view) => view.get().update((data) => data),
  'a gap': ({ projection }) => projection.handle({ type: 'gap' }),
  'the end of a pause': ({ projection }) => {
    projection.pause();
    projection.resume();
    projection.handle({ type: 'open' });
  },
})) {
  test(`${name} does not wait for the interval, and serves the waiting message`, async (t) => {
    const view = await openView(t, { interval: 1 });
    await view.pass(100, view.commit);
    view.shows(1, true);
    act(view);
    await view.pass(2000);
    assert.deepEqual(view.loads, [0, 100]);
    view.shows(2, false);
  });
}

for (const [name, code, data] of [['still comes after the end of a stream', 4410, 2], ['is cancelled by a refusal', 4403, undefined]]) {
  test(`a waiting load ${name}`, async (t) => {
    const view = await openView(t, { interval: 1 });
    await view.pass(100, view.commit);
    view.projection.handle({ type: 'close', code });
    await view.pass(2000);
    assert.equal(view.get().data, data);
  });
}

/** Returns an open view whose first load is overdue. The test settles each of its `calls`. */
async function overdueView(t, options) {
  const calls = [];
  let isManual = false;
  const load = ({ signal }) => (isManual ? new Promise((resolve, reject) => { calls.push({ signal, resolve, reject }); }) : 0);
  const view = await openView(t, { load, ...options });
  isManual = true;
  view.get().reload();
  await view.pass(60_000);
  assert.match(view.get().error.message, /60 seconds/);
  const settle = (index, how, value) => { calls[index][how](value); return nextTurn(); };
  return { ...view, calls, settle, aborted: () => calls.map(({ signal }) => signal.aborted) };
}

for (const [name, index, aborted] of [['first', 0, [false, true, true]], ['latest', 2, [true, true, false]]]) {
  test(`overdue loads: the first and the latest keep running, and the ${name} one gets the changes since its start`, async (t) => {
    const view = await overdueView(t, { apply: (list, { data }) => [...list, data] });
    await view.commit();
    await view.pass(63_000);
    assert.deepEqual(view.aborted(), [false, true, false]);
    await view.commit();
    await view.settle(1, 'resolve', ['aborted']);
    await view.settle(index, 'resolve', [name]);
    await view.settle(2 - index, 'resolve', ['late']);
    view.shows(index ? [name, 2] : [name, 1, 2], false);
    await view.pass(100_000);
    assert.deepEqual([view.aborted(), view.get().error], [aborted, null]);
  });
}

test('overdue loads: a first result that lacks a message is shown as stale, until the running load replaces it', async (t) => {
  const view = await overdueView(t);
  await view.commit();
  await view.pass(1000);
  await view.settle(0, 'resolve', 'before the message');
  view.shows('before the message', true);
  await view.settle(1, 'resolve', 'after it');
  view.shows('after it', false);
  assert.equal(view.calls.length, 2);
});

for (const [name, failing] of [['first', 0], ['latest', 1]]) {
  test(`overdue loads: after a failure of the ${name} one, the other still counts`, async (t) => {
    const view = await overdueView(t);
    await view.pass(1000);
    await view.settle(failing, 'reject', new Error('504'));
    await view.pass(5000);
    assert.equal(view.calls.length, 2 + failing);
    await view.settle(1 - failing, 'resolve', 'rows');
    view.shows('rows', false);
  });
}

test('overdue loads: retry() keeps the first one, and a gap aborts both', async (t) => {
  const view = await overdueView(t);
  view.projection.retry();
  await nextTurn();
  assert.deepEqual(view.aborted(), [false, false]);
  view.projection.handle({ type: 'gap' });
  await view.settle(0, 'resolve', 'before the gap');
  assert.deepEqual(view.aborted(), [true, true, false]);
  view.shows(0, true);
});

test('overdue loads: one that hangs frees its connection after five minutes, and its successor stays', async (t) => {
  const view = await overdueView(t);
  await view.pass(230_000);
  assert.deepEqual(view.aborted(), [false, true, true, true, false]);
  await view.pass(60_000);
  assert.deepEqual(view.aborted(), [true, true, true, true, false, false]);
});

test('overdue loads: a full buffer aborts only its own load', async (t) => {
  const view = await overdueView(t, { apply: (count) => count + 1 });
  await view.commit();
  await view.pass(1000);
  for (let count = 1; count < 10_000; count++) view.projection.handle({ type: 'message', data: '' });
  assert.deepEqual(view.aborted(), [true, false]);
  await view.settle(1, 'resolve', 1);
  view.shows(10_000, false);
});

test('an interval that is not a plausible number of seconds is refused', () => {
  for (const interval of [1000, -1, NaN, '1s']) assert.throws(() => new LiveProjection(HOST, { load() {}, interval }), /in seconds/);
});

for (const [name, loadMs] of [['during', 150], ['between']]) {
  test(`an apply that keeps throwing ${name} loads shows the data and the error, and backs off`, async (t) => {
    const view = await openView(t, { loadMs, apply: (_, { data }) => (data % 2 ? assert.fail('Unknown kind.') : data) });
    await view.pass(10_000, view.commit);
    assert.deepEqual(view.loads.map((time) => Math.floor(time / 1000)), [0, 1, 3, 7]);
    assert.equal(view.get().error.message, 'Unknown kind.');
    assert.ok(view.get().isStale && view.get().data > 140);
    await view.pass(60_000);
    view.shows(200, false);
    await view.commit();
    assert.deepEqual([view.get().error, view.loads.at(-1)], [null, 70_000], 'a single exception loads at once again');
  });
}
