// A process of the guide's agent, with the SDK's mock model. It serves route handlers as Next.js would, and prints its port.
// Usage: node agent_backend.mjs FOLDER [worker]

import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';
import { createModel } from './agent.mjs';

const [folder, role] = process.argv.slice(2);
const load = (name) => import(pathToFileURL(join(folder, name)));

// The SDK resolves the name of the guide's model with this provider.
const model = await createModel(7);
globalThis.AI_SDK_DEFAULT_PROVIDER = { specificationVersion: 'v4', languageModel: () => model };

async function serve(incoming, outgoing) {
  const { url, method, headers } = incoming;
  const [, name] = /^\/api\/(\w+)/.exec(url) ?? [];
  if (url === '/app.js') return outgoing.setHeader('Content-Type', 'text/javascript').end(readFileSync('app.js'));
  if (!name) return outgoing.setHeader('Content-Type', 'text/html').end('<div id="root"></div><script type="module" src="/app.js"></script>');
  const request = new globalThis.Request(`http://localhost${url}`, { method, headers, body: method === 'POST' ? await buffer(incoming) : undefined });
  const response = await (await load(`app/api/${name}/route.mjs`))[method](request);
  return outgoing.writeHead(response.status).end(await response.text());
}

if (role === 'worker') {
  await load('worker.mjs');
} else {
  const server = createServer(serve).listen(0, '127.0.0.1', () => console.log(String(server.address().port)));
}
