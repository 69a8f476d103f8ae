// A proxy in front of a node that does what networks do to web pages: it blocks one way and lets another pass, cuts lines, and is
// silent. What passes it passes unchanged.

import { once } from 'node:events';
import { createServer, request } from 'node:http';
import { setTimeout as pause } from 'node:timers/promises';
import { interceptFrames, interceptRequest } from './intercept.mjs';

const wayOf = ({ url, method, headers }) => {
  if (headers.upgrade) return 'socket';
  if (/\/events\b/.test(url)) return 'events';
  if (/\/messages\b/.test(url) && method === 'GET') return 'polls';
  return /\/messages\b/.test(url) ? 'posts' : 'rest';
};

// `blocked`: ways and what becomes of them: `refuse` (403, as company proxies do), `hang` (no answer), `hold` (the head of the answer
// passes and its body waits for the end, as with scanners). `losesReceipts`: the share of sent messages that arrive while their sender
// hears no answer. `lateMs`: what a WebSocket says first is so late. `node` can be changed at any time.
// `intercept` gets each HTTP request and each WebSocket message of a client, as intercept.mjs describes.
export async function openGate(node, blocked = {}) {
  const sockets = new Set();
  const seen = [];
  // What the node sends on open WebSockets and event streams.
  const incoming = new Set();
  const track = (stream) => incoming.add(stream.on('close', () => incoming.delete(stream)));
  const gate = { node, blocked, seen, isDown: false, losesReceipts: 0, lateMs: 0, intercept: null };
  const target = ({ url, method, headers }) => ({ ...new URL(gate.node.origin), host: undefined, hostname: '127.0.0.1',
    port: new URL(gate.node.origin).port, path: url, method, headers });
  const server = createServer((asked, answer) => {
    const way = wayOf(asked);
    seen.push(way);
    const block = gate.blocked[way];
    if (block === 'hang') return;
    if (block === 'refuse' && asked.method !== 'OPTIONS') {
      answer.writeHead(403, { 'Content-Type': 'text/html', 'Access-Control-Allow-Origin': '*' }).end('<h1>Not here</h1>');
      return;
    }
    if (gate.intercept) {
      interceptRequest(asked, answer, target, gate.intercept);
      return;
    }
    const onward = request(target(asked), (given) => {
      if (way === 'posts' && asked.method === 'POST' && Math.random() < gate.losesReceipts) {
        answer.destroy();
        return;
      }
      answer.writeHead(given.statusCode, given.headers);
      answer.flushHeaders();
      // A pipe does not pass on that the node has died in the middle of a response.
      given.on('error', () => answer.destroy());
      if (way === 'events') track(given);
      // What has no body is over, and the browser uses its line again.
      if (block !== 'hold' || asked.method === 'OPTIONS') given.pipe(answer);
    });
    onward.on('error', () => answer.destroy());
    answer.on('close', () => onward.destroy());
    asked.pipe(onward);
  });
  server.on('upgrade', (asked, socket, head) => {
    seen.push('socket');
    const block = gate.blocked.socket;
    socket.on('error', () => {});
    if (block === 'hang') return;
    if (block) {
      socket.end('HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n');
      return;
    }
    const onward = request(target(asked));
    onward.on('error', () => socket.destroy());
    onward.on('response', (refused) => { refused.resume(); socket.end(`HTTP/1.1 ${refused.statusCode} Refused\r\nContent-Length: 0\r\n\r\n`); });
    onward.on('upgrade', async (given, other, first) => {
      other.on('error', () => {});
      await pause(gate.lateMs);
      const fields = given.rawHeaders.flatMap((name, index, all) => index % 2 ? [] : [`${name}: ${all[index + 1]}\r\n`]);
      socket.write(`HTTP/1.1 101 Switching Protocols\r\n${fields.join('')}\r\n`);
      if (gate.intercept) {
        // The bytes that came with the response can end in the middle of a frame.
        if (first.length) other.unshift(first);
        interceptFrames(socket, other, gate.intercept);
        return;
      }
      if (first.length) socket.write(first);
      if (head.length) other.write(head);
      sockets.add(other);
      track(other);
      other.on('close', () => { sockets.delete(other); socket.destroy(); });
      socket.on('close', () => other.destroy());
      socket.pipe(other).pipe(socket);
    });
    onward.end();
  });
  server.on('connection', (socket) => {
    if (gate.isDown) return socket.destroy();
    sockets.add(socket);
    socket.on('close', () => sockets.delete(socket));
    return undefined;
  });
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  gate.origin = `http://127.0.0.1:${server.address().port}`;
  // Both ends of every line learn of it at once.
  gate.cut = () => { for (const socket of sockets) socket.destroy(); };
  // No WebSocket gets anything through any more, and neither end learns of it, as when a router forgets a line.
  gate.freeze = () => { for (const socket of sockets) { socket.unpipe(); socket.pause(); } };
  // Open WebSockets and event streams deliver nothing more to the page, while the page's messages still reach the node.
  gate.mute = () => { for (const stream of incoming) stream.unpipe(); };
  gate.close = async () => { gate.cut(); server.close(); await once(server, 'close'); };
  return gate;
}
