// The multi-tenant backend of README.md, in Node.js.

import express from 'express';
import { Relay, SignatureError, segment, verifyAuthorize } from 'wrs-client/backend';

const relay = new Relay('http://127.0.0.1:8080', process.env.WRS_AUTH_TOKEN);
const rooms = new Map([
  ['ada', new Set(['room:acme:general'])],
  ['bob', new Set(['room:acme:general'])],
]);
await relay.createFeed('feed:app', ['room:*', 'user:*'], { events: ['message', 'occupancy'] });
const feed = relay.followFeed('feed:app');
const app = express();

app.post('/authorize', express.raw({ type: '*/*' }), (request, response) => {
  const asked = verifyAuthorize(process.env.WRS_AUTHORIZE_SECRET, request.headers, request.body);
  response.json(asked.grant(rooms.get(asked.user) ?? []));
});

app.get('/online/:org', (request, response) => {
  const prefix = `user:${segment(request.params.org)}:`;
  const names = [...feed.occupancy.keys()].filter((name) => name.startsWith(prefix));
  // Reverses segment().
  response.json(names.map((name) => decodeURIComponent(name.slice(prefix.length).replaceAll('!', '%'))).sort());
});

app.delete('/members/:room/:user', async (request, response) => {
  const { room, user } = request.params;
  rooms.get(user)?.delete(room);
  response.json(await relay.recheck({ user, channel: room }));
});

app.use((error, request, response, next) => {
  if (error instanceof SignatureError) response.sendStatus(401);
  else next(error);
});
app.listen(8000, '127.0.0.1');

for await (const { kind, source, user, data } of feed) {
  if (kind === 'message') console.log(source.channel, user, data);
}
