// The entry point `wrs-client/stream`, which reads what the stream writers of the backend packages publish.
import { STREAM_EVENTS, StreamReader } from './reader.js';

/** @type {typeof import('./types.js').readStream} */
export function readStream(relay, channel, onChange) {
  const subscription = relay.subscribe(channel, { since: 'all' });
  const reader = new StreamReader(() => {
    // The channel is free again before the callback runs, so that it can read the stream again.
    if (reader.hasEnded) subscription.close();
    onChange(reader.view);
  });
  for (const type of STREAM_EVENTS) subscription.addEventListener(type, (event) => reader.handle(event, subscription));
  // The callback may use the function that this call returns.
  Promise.resolve().then(() => reader.hasEnded || onChange(reader.view));
  return () => {
    reader.stop();
    subscription.close();
  };
}
