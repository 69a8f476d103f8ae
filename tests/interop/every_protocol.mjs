// The JavaScript clients of the scenario in test_gateways.py. Each prints what it gets, and publishes its name after "websocket".

import axon from 'axon';
import { create } from 'socketcluster-client';
import SockJS from 'sockjs-client';

const { nodes, apiToken } = JSON.parse(process.env.RELAY);

function receiver(name, publish) {
  return (text) => {
    console.log(`${name} got ${text.replaceAll('"', '')}`);
    if (text === 'websocket') publish(name);
  };
}

const sockjs = new SockJS(`http://${nodes[2].address}/channels/live:all/sockjs?auth=${apiToken}`, null, { transports: 'xhr-streaming' });
const onSockJs = receiver('sockjs', (name) => sockjs.send(name));
sockjs.onmessage = ({ data }) => onSockJs(data);

const pub = axon.socket('pub').connect(nodes[0].ports['axon-pub'], '127.0.0.1');
// A `pub` socket drops what it sends before it is connected.
pub.once('connect', () => {
  axon.socket('sub').connect(nodes[1].ports['axon-sub'], '127.0.0.1').on('message', receiver('axon', (name) => pub.send(name)));
});

const channel = create({ host: nodes[0].address, query: { auth: apiToken } }).subscribe('all');
const onSocketCluster = receiver('socketcluster', (name) => channel.transmitPublish(name));
for await (const data of channel) onSocketCluster(data);
