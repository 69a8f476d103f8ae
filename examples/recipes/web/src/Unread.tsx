import { segment } from 'wrs-client';
import { useLive, useRelay } from 'wrs-client/react';
import { api } from './api';

export default function Unread({ room, lastShown }: { room: string; lastShown: number }) {
  const { user } = useRelay();
  const { data, reload } = useLive(user && `unread:${segment(user)}`, {
    load: ({ signal }) => api<Record<string, number>>('unread', { signal }),
    interval: 1,
  });
  const markRead = () => api(`rooms/${room}/read`, { body: { number: lastShown } })
    .then(reload, alert);
  return data ? <button onClick={markRead}>Mark {data[room] ?? 0} as read</button> : null;
}
