// One JavaScript client of check_slow_links.py. It prints its events.
import { Relay } from '../../clients/js/backend/index.js';
import { connect, join } from '../../clients/js/src/index.js';

const [kind, url, token, channel, uploadBytes] = process.argv.slice(2);
const upload = 'x'.repeat(Number(uploadBytes));
// Without the class, `connect` falls back to an event stream.
if (kind === 'sse') delete globalThis.WebSocket;

if (kind === 'backend') {
  await new Relay(url, token, { retryFor: 0 }).publish(channel, upload);
} else if (kind === 'join') {
  const joined = join(`${url}/channels/${channel}`, { token, echo: false });
  joined.onopen = () => joined.send(upload);
  joined.onerror = ({ message }) => console.log(`error: ${message}`);
} else {
  const connection = connect(url, { token });
  const subscription = connection.subscribe(channel);
  connection.onerror = ({ message }) => console.log(`error: ${message}`);
  subscription.onopen = () => console.log(`open: ${connection.transport}`);
  subscription.onmessage = ({ data }) => console.log(`message: ${data.slice(0, 10)}`);
}
