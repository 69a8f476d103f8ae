// Runs a JavaScript client for test_frames.py at each URL, until it gets the message `last`. Prints what the application has seen.
// An uncaught error ends the process.
import { pathToFileURL } from 'node:url';

const [file, call, channel, ...urls] = process.argv.slice(2);
const client = await import(pathToFileURL(file));
const textOf = (data) => (typeof data === 'string' ? data : new TextDecoder().decode(data));

function listen(subscription, connection = subscription) {
  const seen = { messages: [], errors: [] };
  connection.addEventListener('error', ({ message }) => seen.errors.push(message));
  return new Promise((resolve) => {
    subscription.addEventListener('close', ({ code }) => resolve({ ...seen, closed: code }));
    subscription.addEventListener('message', ({ data }) => {
      seen.messages.push(textOf(data));
      // A warning fires `error` from a timer.
      if (data === 'last') setTimeout(resolve, 0, seen);
    });
  });
}

const calls = {
  join: (url) => listen(client.join(`${url}/channels/${channel}`, { token: 'token' })),
  connect(url) {
    const connection = client.connect(url, { token: 'token' });
    return listen(connection.subscribe(channel), connection);
  },
  async follow(url) {
    const messages = [];
    for await (const { kind, data } of new client.Relay(url, 'token').follow(channel, { since: 'all' })) {
      if (kind === 'message') messages.push(textOf(data));
      if (data === 'last') break;
    }
    return { messages };
  },
};

const results = await Promise.all(urls.map(calls[call]));
process.stdout.write(JSON.stringify(results), () => process.exit());
