import { useState } from 'react';
import { api, type Post } from './api';

type Draft = { id: string; text: string; hasFailed?: boolean };
type Props = { room: string; posts: Post[]; reload(): void; onTyping(isTyping: boolean): void };

export default function Composer({ room, posts, reload, onTyping }: Props) {
  const [drafts, setDrafts] = useState<Draft[]>([]);
  // A draft stays until the list has it, so the message neither flickers nor appears twice.
  const unsaved = drafts.filter(({ id }) => !posts.some((post) => post.id === id));
  if (unsaved.length < drafts.length) setDrafts(unsaved);

  const discard = (id: string) => setDrafts((all) => all.filter((draft) => draft.id !== id));

  function send(id: string, text: string) {
    onTyping(false);
    discard(id);
    setDrafts((all) => [...all, { id, text }]);
    const signal = AbortSignal.timeout(30_000);
    api(`rooms/${room}/posts`, { body: { id, text }, signal }).then(reload, () => {
      setDrafts((all) => all.map((draft) => (
        draft.id === id ? { ...draft, hasFailed: true } : draft
      )));
    });
  }

  return (
    <div>
      {unsaved.map(({ id, text, hasFailed }) => (
        <p key={id}>
          <i>{text}</i>
          {hasFailed && <button onClick={() => send(id, text)}>Retry</button>}
          {hasFailed && <button onClick={() => discard(id)}>Discard</button>}
        </p>
      ))}
      <form action={(form) => send(crypto.randomUUID(), String(form.get('text')))}>
        <input name="text" placeholder="Message" required
          onChange={(event) => onTyping(event.target.value !== '')} />
      </form>
    </div>
  );
}
