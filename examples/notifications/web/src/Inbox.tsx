import { segment } from 'wrs-client';
import { useChannel, useRelay } from 'wrs-client/react';

function textOf(message: { data: unknown, json(): { text: string } }) {
  try {
    return String(message.json().text ?? message.data);
  } catch {
    return String(message.data);
  }
}

export default function Inbox() {
  const user = useRelay().relay?.user;
  const own = useChannel<{ text: string }>(user && `user:${segment(user)}`, { since: 'all' });
  const news = useChannel<{ text: string }>('news:all', { since: 'all' });
  const newestFirst = [...own.messages, ...news.messages].sort((a, b) => b.time - a.time);

  return (
    <ul>
      {newestFirst.map((message) => <li key={message.cursor}>{textOf(message)}</li>)}
    </ul>
  );
}
