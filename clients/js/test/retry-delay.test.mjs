// The delays of `Nack` and `Release`. The Python package runs the same table.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, mock, test } from 'node:test';
import { Nack, Release } from '../backend/index.js';
import { startServer } from '../testing/index.js';
import { unique } from './helpers.mjs';

const { cases } = JSON.parse(readFileSync(new URL('../../retry-delays.json', import.meta.url), 'utf8'));
const BACKOFF_SECONDS = 900;
// A date without a zone must not be read as local time.
process.env.TZ = 'Asia/Tokyo';
mock.method(console, 'warn', () => {});

let server;
before(async () => {
  server = await startServer();
});
after(() => server.stop());

/** @param {any} given @returns {unknown} */
function valueOf(given) {
  if (given?.number) return Number(given.number);
  if (!given?.date) return given;
  const date = new Date(Date.now() + 600_000);
  const [weekday, day, month, year, time] = date.toUTCString().split(/,? /);
  const fullWeekday = date.toLocaleDateString('en-US', { weekday: 'long', timeZone: 'UTC' });
  return {
    'imf-fixdate': date.toUTCString(),
    rfc850: `${fullWeekday}, ${day}-${month}-${year.slice(2)} ${time} GMT`,
    asctime: `${weekday} ${month} ${day.replace(/^0/, ' ')} ${time} ${year}`,
  }[given.date];
}

for (const [given, wanted] of cases) {
  test(`a delay of ${JSON.stringify(given)} gives ${wanted}`, async () => {
    for (const isRelease of [true, false]) {
      const [{ relay }, queue, stop] = [server, unique('jobs'), new AbortController()];
      await relay.request('PUT', `/channels/${queue}`, { queue: { backoff: '15m' } });
      const { cursor } = await relay.publish(queue, 'mail');
      const handler = () => {
        stop.abort();
        const delay = valueOf(given);
        throw isRelease ? new Release({ delay }) : new Nack('busy', { delay });
      };
      await relay.work(queue, handler, { stop: stop.signal });
      const { state, attempts, due } = (await relay.request('GET', `/channels/${queue}/tasks/${cursor}`)).data;
      const hasFailed = !isRelease || wanted === 'unusable';
      assert.deepEqual([state === 'leased', attempts], [false, Number(hasFailed)]);
      const seconds = state === 'ready' ? 0 : (due - Date.now()) / 1000;
      if (typeof wanted === 'number' || !hasFailed) assert.ok(Math.abs(seconds - (wanted ?? 0)) < 20, `${seconds} s`);
      else assert.ok(seconds > BACKOFF_SECONDS / 3 && seconds < BACKOFF_SECONDS * 2, `${seconds} s`);
    }
  });
}
