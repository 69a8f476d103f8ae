// The same worker as worker.py. Usage: node worker.mjs URL TOKEN QUEUE
import { once } from 'node:events';
import { Relay } from '../../../clients/js/backend/index.js';

const [url, token, queue] = process.argv.slice(2);
const relay = new Relay(url, token);

await relay.work(queue, (task) => relay.stream(task.json().stream, async (out) => {
  const { end } = task.json();
  out.write(`attempt ${task.attempt}`);
  if (end === 'failed') {
    out.error = 'no luck';
    throw new Error('no luck');
  }
  if (end === 'stopped') await once(out.signal, 'abort');
  return 42;
}, { task }), { concurrency: 4 });
