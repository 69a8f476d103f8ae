// Runs under Jest in a project that has installed wrs-client and wrs-server-OS-CPU from their files. See test_npm_package.py.
/* global jest */
const { Relay, RelayError, Release } = require('wrs-client/backend');
const { startServer } = require('wrs-client/testing');

let server;
beforeAll(async () => { server = await startServer(); });
afterEach(() => server.reset());
afterAll(() => server.stop());

test.each(['useFakeTimers', 'useRealTimers'])('a worker writes a stream that its user reads, after %s', async (timers) => {
  jest[timers]();
  const { relay } = server;
  const stop = new AbortController();
  const events = await new Relay(server.url, server.token('ada')).follow('stream:ada:1').open();
  await relay.publish('jobs:shout', 'hello', { user: 'ada' });
  let runs = 0;
  await relay.work('jobs:shout', async (task) => {
    if ((runs += 1) === 1) throw new Release();
    stop.abort();
    await relay.stream(`stream:${task.user}:1`, (out) => {
      out.write(task.data.toUpperCase());
      return { attempt: task.attempt };
    }, { task });
  }, { stop: stop.signal });
  const received = [];
  for await (const event of events) received.push(event.kind === 'message' ? event.json() : event.kind);
  expect(received).toMatchObject([{ attempt: 1 }, { attempt: 1, text: 'HELLO' }, { attempt: 1, end: 'done', result: { attempt: 1 } }, 'closed']);
});

test('bytes from outside of the sandbox are binary', async () => {
  await server.relay.publish('room:1', await new Blob(['one']).arrayBuffer());
  await server.relay.publish('room:1', new Blob(['two']));
  expect((await server.relay.history('room:1')).map(({ data }) => data)).toEqual([Buffer.from('one'), Buffer.from('two')]);
});

test('the entry points share their classes', () => expect(server.relay.publish('nowhere:1', '')).rejects.toBeInstanceOf(RelayError));
