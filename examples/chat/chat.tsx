// Rooms, presence and the inbox. All of them share the provider's connection.
import { use, useState, type ReactNode } from 'react';
import { useChannel, useLive, usePresence, useRelay } from 'wrs-client/react';
import { AccountContext, ErrorContext, TextForm, call, useBackend } from './common.tsx';

type Member = { user: string; online: number | null; lastSeen: number | null };
type Room = { name: string; members: Member[] };
type Message = { cursor: string | null; user?: string | null; data: unknown; time: number };

const LOBBY = 'general';
const MESSAGES_MAX = 200;

const clock = (time: number) => new Date(time).toLocaleTimeString([], { timeStyle: 'short' });

export function Chat({ onLogOut }: { onLogOut: () => void }) {
  const { user, session } = use(AccountContext);
  const { status } = useRelay();
  const { data, error, reload } = useLive('changes:members', { load: () => call<{ rooms: Room[] }>(session, '/rooms'), interval: 1 });
  const rooms = data?.rooms ?? [];
  const [chosen, setChosen] = useState(sessionStorage.getItem('room'));
  const [unread, setUnread] = useState<Record<string, boolean>>({});
  const current = rooms.find(({ name }) => name === chosen) ?? rooms.find(({ name }) => name === LOBBY);

  const markUnread = (name: string, isUnread: boolean) => setUnread((unread) => ({ ...unread, [name]: isUnread }));
  function enter(name: string) {
    sessionStorage.setItem('room', name);
    setChosen(name);
    markUnread(name, false);
  }

  return (
    <main id="chat">
      <nav>
        <h2>Rooms</h2>
        <ul id="rooms">
          {rooms.map(({ name }) => (
            <li key={name}>
              <button aria-current={name === current?.name} className={unread[name] === true ? 'unread' : ''} onClick={() => enter(name)}># {name}</button>
            </li>
          ))}
        </ul>
        <TextForm label="Create a room" onSubmit={(name) => call(session, '/create', name).then(() => enter(name)).then(reload)} />
        {error && <p>{error.message}</p>}
        <p id="status" role="status">{{ connecting: 'Connecting…', open: `Connected as ${user}`, closed: 'You were disconnected.' }[status]}</p>
        <button onClick={onLogOut}>Log out</button>
      </nav>
      <section>
        {current && <h1># {current.name}</h1>}
        {rooms.map(({ name }) => <RoomMessages key={name} name={name} isVisible={name === current?.name} onUnread={() => markUnread(name, true)} />)}
        {current && <Composer key={`composer ${current.name}`} room={current.name} />}
      </section>
      <aside>
        {current && <Members room={current} />}
        <Inbox />
      </aside>
    </main>
  );
}

/** Shows a room's stored messages, and subscribes after the last of them. A hidden room stays subscribed. */
function RoomMessages({ name, isVisible, onUnread }: { name: string; isVisible: boolean; onUnread: () => void }) {
  const archive = useBackend<{ messages: Message[] }>('/messages', [name]);
  const stored = archive.data?.messages;
  const { messages, hasGap, error } = useChannel(stored && `room:${name}`, {
    since: stored?.at(-1)?.cursor ?? 'all',
    keep: MESSAGES_MAX,
    onMessage: () => isVisible || onUnread(),
  });
  if (!isVisible) return null;
  const notice = (archive.error ?? error)?.message ?? (hasGap && 'Some messages are missing. Reload the page to see them.');
  // The stored messages must go before the view drops its oldest, or the list would have a hole.
  return <MessageList id="messages" messages={[...stored ?? [], ...messages].slice(-MESSAGES_MAX)} notice={notice} />;
}

/** This subscription also tells the backend that the user is online. */
function Inbox() {
  const { messages, error } = useChannel(`user:${use(AccountContext).user}`, { since: 'all' });
  return <><h2>Inbox</h2><MessageList id="inbox" messages={messages} notice={error?.message} /></>;
}

/** wrs sets `user` from the sender's token. The backend's own messages have none. */
function MessageList({ id, messages, notice }: { id: string; messages: readonly Message[]; notice: ReactNode }) {
  return (
    <div className="scroll">
      <ol id={id} aria-live="polite">
        {messages.map(({ cursor, user, data, time }) => (
          <li key={cursor}><time>{clock(time)}</time> <span>{user && <b>{user}: </b>}{String(data)}</span></li>
        ))}
        {notice && <li><i>{notice}</i></li>}
      </ol>
    </div>
  );
}

function Composer({ room }: { room: string }) {
  const [{ user }, showError] = [use(AccountContext), use(ErrorContext)];
  const { relay } = useRelay();
  const { others, setState } = usePresence<unknown, { typing: boolean }>(`room:${room}`);
  const typists = [...new Set(others.filter((other) => other.state.typing === true && other.user !== user).map(({ user }) => user))];

  async function send(text: string) {
    const [, recipient, message] = /^@([a-z0-9_-]+) (.+)/.exec(text) ?? [];
    if (!recipient) return relay?.publish(`room:${room}`, text);
    await relay?.publish(`user:${recipient}`, message);
    // The form must not offer the text again, because the recipient has it.
    return relay?.publish(`user:${user}`, `to ${recipient}: ${message}`).catch(() => showError('The message was sent, but your inbox has no copy.'));
  }

  return (
    <>
      <p id="typing">{typists.length > 0 && `Typing: ${typists.join(', ')}`}</p>
      <TextForm label="Message" hint="Message, or @name and a private message" button="Send" onSubmit={send} onChange={(text) => setState({ typing: text !== '' })} />
    </>
  );
}

/** Presence says who is here. The database has the other members, and when they were last seen. */
function Members({ room: { name, members } }: { room: Room }) {
  const [{ session, moderator, user: self }, showError] = [use(AccountContext), use(ErrorContext)];
  const { users } = usePresence<{ moderator: boolean }>(`room:${name}`);
  const here = users.toSorted((a, b) => a.user.localeCompare(b.user));
  const away = members.filter((member) => !users.some(({ user }) => user === member.user));

  function item(user: string, label: ReactNode) {
    const [action, path, names] = name === LOBBY ? ['Ban', '/ban', [user]] : ['Remove', '/remove', [user, name]];
    const onClick = () => call(session, path, ...names).catch(({ message }) => showError(message));
    return <li key={user}><span>{label}</span>{moderator && user !== self && <button aria-label={`${action} ${user}`} onClick={onClick}>{action}</button>}</li>;
  }

  return (
    <>
      <h2>Online</h2>
      <ul id="online">{here.map(({ user, info }) => item(user, info?.moderator ? `${user} (moderator)` : user))}</ul>
      <h2>Away</h2>
      <ul id="away">
        {away.map(({ user, online, lastSeen }) => item(user, <>{user} <small>{online ? 'just now' : lastSeen ? `last seen ${clock(lastSeen)}` : 'never seen'}</small></>))}
      </ul>
      <TextForm label="Invite a user" onSubmit={(user) => call(session, '/invite', user, name)} />
    </>
  );
}
