// The JavaScript clients of check_idle.py. Each waits on a channel of its own, and prints its name with whatever it gets.
// Arguments: the server's URL, its API token, a user's JWT, and "queues" if the server has work queues.

import { Relay } from '../../clients/js/backend/index.js';

const [url, apiToken, token, queues] = process.argv.slice(2);
const relay = new Relay(url, apiToken);
const report = (name, what) => console.log(`${name}: ${what}`);

// Each copy of wrs.js falls back to its transport, because the better ones fail.
const NO_SOCKET = 'const WebSocket = class { constructor() { throw new Error("blocked"); } };';
const NO_EVENTS = 'const fetch = (url, init) => /\\/events/.test(url) ? Promise.reject(new TypeError("blocked")) : globalThis.fetch(url, init);';
const script = await (await fetch(`${url}/wrs.js`)).text();
for (const [transport, prefix] of Object.entries({ ws: '', sse: NO_SOCKET, poll: NO_SOCKET + NO_EVENTS })) {
  const { connect, join } = await import(`data:text/javascript,${encodeURIComponent(prefix + script)}`);
  for (const namespace of ['room', 'doc']) {
    const targets = { [`${namespace}:join-${transport}`]: (name) => join(`${url}/channels/${name}`, { token }) };
    if (transport !== 'poll') targets[`${namespace}:connect-${transport}`] = (name) => connect(url, { token }).subscribe(name);
    for (const [name, start] of Object.entries(targets)) {
      const target = start(name);
      target.onmessage = ({ data }) => report(name, data);
      for (const event of ['gap', 'close']) target.addEventListener(event, () => report(name, event));
      report(name, 'started');
    }
  }
}

if (queues) {
  relay.work('jobs:node', ({ data }) => report('jobs:node', data));
  report('jobs:node', 'started');
}
report('doc:node', 'started');
for await (const { kind, data } of relay.follow('doc:node', { since: 'now' })) report('doc:node', kind === 'message' ? data : kind);
