// This file is type-checked but never run. It uses every part of the type definitions.
import { join, type Channel, type MessageOfChannel } from 'wrs-client';

const channel: Channel = join(['http://a/channels/ID', new URL('http://b/channels/ID')], { token: 'T', since: null, confirm: false });
channel.onopen = () => channel.send('hello');
channel.onmessage = ({ data, lastEventId }) => console.log(typeof data === 'string' ? data.length : data.byteLength, lastEventId);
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
