// Runs the npm package for test_foreign_responses.py, and prints `URL CALL: OUTCOME` for each call at each URL.
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay, RelayError } from '../../../clients/js/backend/index.js';

const [mode, token, targets] = process.argv.slice(2);
const say = (url, call, outcome) => console.log(`${url} ${call}: ${outcome}`);

async function waitForFile(path) {
  while (!existsSync(path)) await sleep(100);
}

const singleCalls = (relay) => ({
  publish: () => relay.publish('room:a', 'text'),
  history: () => relay.history('room:a'),
  task: () => relay.task('jobs:a', 'a-1'),
  result: () => relay.result('jobs:a', 'a-1'),
  delete: () => relay.deleteChannel('room:a'),
  cancel: () => relay.cancel('jobs:a', 'a-1'),
  request: () => relay.request('DELETE', `/channels/room:a/tokens/${token}?token=${token}`),
});

function loops(relay, { url, name, file, cursor }) {
  const handle = async ({ data }) => {
    say(url, 'task', data);
    await waitForFile(data);
    return 'finished';
  };
  return {
    work: () => relay.work(`jobs:${name}`, handle, { concurrency: 2, results: true, stop: new AbortController().signal }),
    follow: async () => {
      for await (const { data } of relay.follow(`room:${name}`, { since: 'all' })) say(url, 'message', data);
    },
    stream: () =>
      relay.stream(`room:${name}-stream`, async (out) => {
        say(url, 'stream', 'started');
        await waitForFile(file);
        out.write('text');
      }),
    result: () => relay.result(`jobs:${name}`, cursor),
  };
}

for (const target of JSON.parse(targets)) {
  const relay = new Relay(target.url, token, { retryFor: Number(target.retryFor) });
  for (const [name, call] of Object.entries((mode === 'single' ? singleCalls : loops)(relay, target))) {
    call().then(
      (result) => say(target.url, name, `returned ${JSON.stringify(result ?? null)}`),
      (error) => say(target.url, name, error instanceof RelayError ? `raised ${error.status} ${error.message}` : error),
    );
  }
}
