import Composer from './Composer';
import Message from './Message';
import Unread from './Unread';
import { usePosts } from './usePosts';
import { useTyping } from './useTyping';

export default function Room({ room }: { room: string }) {
  const { posts, showOlder, reload, error } = usePosts(room);
  const { typists, setTyping } = useTyping(room);
  return (
    <main>
      {showOlder && <button onClick={showOlder}>Show older</button>}
      <ul>
        {posts.map((post) => <Message key={post.id} room={room} post={post} reload={reload} />)}
      </ul>
      <Composer room={room} posts={posts} reload={reload} onTyping={setTyping} />
      {typists.map((user) => <p key={user}>{user} is typing</p>)}
      <Unread room={room} lastShown={posts.at(-1)?.number ?? 0} />
      {error && <p role="alert">{error.message}</p>}
    </main>
  );
}
