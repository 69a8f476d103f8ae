// Prints what a page shows of some streams. Usage: node page.mjs URL JWT STREAM…
import { connect } from '../../../clients/js/src/index.js';
import { readStream } from '../../../clients/js/stream/index.js';

const [url, token, ...streams] = process.argv.slice(2);
const relay = connect(url, { token });
for (const stream of streams) {
  readStream(relay, stream, ({ status, text, result, error }) => console.log(`${stream} ${status}: ${text}, ${result ?? error}`));
}
