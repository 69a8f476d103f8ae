import { Relay, RelayError, segment } from 'wrs-client/backend';

const relay = new Relay(process.env.RELAY_URL, process.env.WRS_AUTH_TOKEN);
const followers = ['ada', 'bob'];

try {
  await relay.publish(followers.map((user) => `user:${segment(user)}`), { text: 'Grace has posted a photo.' }, { key: 'photo-42' });
} catch (error) {
  if (!(error instanceof RelayError)) throw error;
  console.log('Not confirmed:', [...error.failed.keys()]); // All others have the message.
}

await relay.publish('news:all', { text: 'Maintenance starts at noon.' }, { key: 'news-7' });
