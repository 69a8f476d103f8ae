// A client for Node.js that resumes from its cursor. See README.md.
import WebSocket from 'ws';

let cursor = 'all';

function join() {
  const url = `ws://127.0.0.1:8080/channels/room:lobby/connect?since=${cursor}`;
  const ws = new WebSocket(url, 'wrs.cursor', { headers: { Authorization: 'Bearer TOKEN' } });
  ws.on('open', () => ws.send('hello'));
  ws.on('message', (data) => {
    const frame = data.toString();
    if (frame.startsWith('!')) return console.error(frame);
    cursor = frame.slice(0, frame.indexOf('\n'));
    console.log(frame.slice(cursor.length + 1));
  });
  let isRefused = false;
  ws.on('unexpected-response', (request, { statusCode }) => {
    console.error(`The handshake has failed with ${statusCode}.`);
    isRefused = [401, 403, 404].includes(statusCode);
    ws.terminate();
  });
  ws.on('error', (error) => console.error(error.message));
  ws.on('close', (code) => {
    if (code < 4400 && !isRefused) setTimeout(join, Math.random() * 5000);
  });
}
join();
