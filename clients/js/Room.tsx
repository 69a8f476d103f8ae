import { RelayProvider, useChannel, usePresence } from 'wrs-client/react';

async function getToken() {
  const response = await fetch('token');
  if (!response.ok) throw new Error('Cannot get a token.');
  return response.text();
}

function Room({ channel }: { channel: string }) {
  const { messages, publish, error } = useChannel(channel, { since: -50 });
  const { users } = usePresence(channel);
  const send = (form: FormData) => void publish(String(form.get('text'))).catch(({ message }) => alert(message));
  return (
    <form action={send}>
      <p>{error ? error.message : `Online: ${users.map(({ user }) => user).join(', ')}`}</p>
      <ul>
        {messages.map(({ cursor, user, data }) => <li key={cursor}>{user}: {String(data)}</li>)}
      </ul>
      <input name="text" aria-label="Message" />
    </form>
  );
}

export default function App() {
  return (
    <RelayProvider url="http://127.0.0.1:8080" token={getToken}>
      <Room channel="room:lobby" />
    </RelayProvider>
  );
}
