// This file is type-checked but never run. It uses every part of the type definitions.
import { connect, join, type Channel, type Connection, type MessageOfChannel, type RequestError, type Subscription } from 'wrs-client';

const channel: Channel = join(['http://a/channels/ID', new URL('http://b/channels/ID')], { token: 'T', since: null, confirm: false });
channel.onopen = () => channel.send('hello');
channel.onmessage = ({ data, lastEventId }) => console.log(typeof data === 'string' ? data.length : data.byteLength, lastEventId);
channel.addEventListener('message', (message) => console.log(message.cursor?.length, message.json<{ x: number }>().x + 1));
channel.ongap = ({ lost }) => console.log(lost === null ? 'some' : lost + 1);
channel.addEventListener('error', ({ message, code, data }) => console.log(message, code + 1, data?.length));
channel.addEventListener('close', ({ code, reason, wasClean }) => console.log(code, reason, wasClean), { once: true });
const listener = ({ data }: MessageOfChannel) => console.log(data);
join('http://a/channels/ID', { since: -5 }).addEventListener('message', listener);
channel.removeEventListener('message', listener);
channel.send(new Uint8Array([1]));
channel.send(new Blob(['a']));
// @ts-expect-error: an object is not a valid message.
channel.send({});
// @ts-expect-error: readyState is read-only.
channel.readyState = 1;
if (channel.cursor !== null && channel.readyState < 2 && channel.bufferedAmount === 0) channel.close(1000, 'done');

const relay: Connection = connect(['http://a', new URL('http://b')], { token: async () => (await fetch('token')).text() });
connect('http://a', { token: 'T' }).onopen = () => console.log(relay.user?.length, relay.transport === 'sse', relay.readyState === 1);
connect('http://a').addEventListener('error', ({ message, code }) => console.log(message.length, code + 1));
relay.onclose = ({ code, reason }) => console.log(code + 1, reason.length);
const room: Subscription<{ name: string }> = relay.subscribe('room:42', { since: -50 });
room.onmessage = ({ data, user, name, time, lastEventId }) => console.log(data, user?.length, name?.length, time + 1, lastEventId.length);
room.onpresence = () => console.log(room.users.get('ada')?.name.length, room.channel.length, room.cursor?.length);
room.addEventListener('join', ({ user, info }) => console.log(user.length, info?.name));
room.onleave = ({ user }) => console.log(user.length);
room.ongap = ({ lost }) => console.log(lost ?? 'some');
room.publish({ text: 'hello' }, { name: 'chat' }).then(({ cursor, clients }) => console.log(cursor?.length, clients + 1));
relay.publish('D679-05F5', new Uint8Array([1]), { key: 'k', token: 'T' }).catch(({ status, code }: RequestError) => console.log(status, code));
relay.subscribe('D679-05F5', { token: 'T' }).close();
await relay.refresh();
const fleet = relay.subscribe('device:*', { since: -1 });
fleet.onmessage = ({ channel }) => console.log(fleet.latest.get(channel)?.data);
fleet.onsynced = ({ truncated }) => console.log(truncated || fleet.latest.size);
fleet.addEventListener('removed', ({ channel }) => console.log(channel.length));
// @ts-expect-error: a user may have no info.
room.onjoin = ({ info }) => info.name;
// @ts-expect-error: the list of users is read-only.
room.users.clear();
// @ts-expect-error: undefined has no JSON text.
room.publish(undefined);
// @ts-expect-error: a token is a string.
connect('http://a', { token: async () => 1 });
const board = relay.subscribe<unknown, { x: number }>('board:1', { state: { x: 0 } });
board.onstate = ({ user, member, state }) => console.log(user.length, member === board.member, state?.x, board.states.get(member)?.state.x);
board.setState(null);
// @ts-expect-error: a state has the subscription's type.
board.setState({ y: 1 });
relay.close();
