import { useRef } from 'react';
import { usePresence, useRelay } from 'wrs-client/react';

export function useTyping(room: string) {
  const { user: self } = useRelay();
  const { others, setState } = usePresence<unknown, { typing: boolean }>(`typing:${room}`);
  const timer = useRef<number | undefined>(undefined);

  function setTyping(typing: boolean) {
    clearTimeout(timer.current);
    setState({ typing });
    if (typing) timer.current = window.setTimeout(() => setState(null), 5000);
  }

  const typists = others
    .filter(({ user, state }) => state.typing && user !== self)
    .map(({ user }) => user);
  return { typists: [...new Set(typists)], setTyping };
}
