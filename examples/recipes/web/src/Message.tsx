import { useRelay } from 'wrs-client/react';
import { api, type Post } from './api';

type Props = { room: string; post: Post; reload(): void };

export default function Message({ room, post, reload }: Props) {
  const { user } = useRelay();

  function edit() {
    const text = prompt('Edit the message', post.text);
    const body = { text, version: post.version };
    if (text) api(`rooms/${room}/posts/${post.number}`, { body }).catch(alert).then(reload);
  }

  return (
    <li>
      <span>{post.user}: {post.text}{post.version > 1 && ' (edited)'}</span>
      {post.user === user && <button onClick={edit}>Edit</button>}
    </li>
  );
}
