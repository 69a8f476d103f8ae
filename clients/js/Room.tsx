import { useEffect, useState } from 'react';
import { connect, type MessageOfSubscription } from 'wrs-client';

// One connection for the whole page.
const relay = connect('http://127.0.0.1:8080', {
  async token() {
    const response = await fetch('token');
    if (!response.ok) throw new Error('Cannot get a token.');
    return response.text();
  },
});

function useChannel(channel: string) {
  const [messages, setMessages] = useState<MessageOfSubscription[]>([]);
  const [users, setUsers] = useState<string[]>([]);
  useEffect(() => {
    const subscription = relay.subscribe(channel, { since: -50 });
    subscription.onmessage = (message) => setMessages((all) => [...all.slice(-199), message]);
    subscription.onpresence = () => setUsers([...subscription.users.keys()].sort());
    return () => {
      subscription.close();
      setMessages([]);
      setUsers([]);
    };
  }, [channel]);
  return { messages, users };
}

export function Room({ channel }: { channel: string }) {
  const { messages, users } = useChannel(channel);
  const [error, setError] = useState('');
  const send = (form: FormData) => {
    setError('');
    relay.publish(channel, String(form.get('text'))).catch(({ message }) => setError(message));
  };
  return (
    <form action={send}>
      <p>Online: {users.join(', ')}</p>
      <ul>
        {messages.map(({ lastEventId, user, data }) => <li key={lastEventId}>{user}: {String(data)}</li>)}
      </ul>
      <input name="text" aria-label="Message" />
      <p role="alert">{error}</p>
    </form>
  );
}
