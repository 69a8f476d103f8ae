import { useRef } from 'react';
import { useLive } from 'wrs-client/react';
import { api, type Post } from './api';

type Page = { posts: Post[]; older: number | null };

export function usePosts(room: string) {
  const requested = useRef<number | null>(null);
  const { data, reload, error } = useLive<Page>(`posts:${room}`, {
    load({ signal, previous }) {
      const start = requested.current ?? previous?.posts[0]?.number;
      return api(`rooms/${room}/posts${start ? `?start=${start}` : ''}`, { signal });
    },
    interval: 1,
  });

  function showOlder() {
    requested.current = data!.older;
    reload();
  }

  return { posts: data?.posts ?? [], showOlder: data?.older ? showOlder : null, reload, error };
}
