'use client';
// The entry point `wrs-client/react`: bindings for the views of `wrs-client/store`. types.d.ts documents it.
import {
  createContext,
  createElement,
  useContext,
  useEffect,
  useMemo,
  useRef,
  useState,
  useSyncExternalStore,
} from 'react';
import { createClient } from '../store/index.js';
import { KEEP_DEFAULT } from '../store/messages.js';

/** @import { Client, Readable } from '../store/types.js' */
/** @import * as Declared from './types.js' */

const Context = createContext(/** @type {{ client: Client } | null} */ (null));

/** A reference to the value of the latest render. @template T @param {T} value */
function useLatest(value) {
  const ref = useRef(value);
  useEffect(() => {
    ref.current = value;
  });
  return ref;
}

/** Like `useMemo`, but keeps the value in state, which React never discards. @template T @param {() => T} create @param {unknown[]} keys */
function useKept(create, keys) {
  const [kept, setKept] = useState(() => ({ keys, value: create() }));
  if (keys.every((key, index) => Object.is(key, kept.keys[index]))) return kept.value;
  const value = create();
  setKept({ keys, value });
  return value;
}

function useClient() {
  const context = useContext(Context);
  if (!context) throw new Error('The hooks of wrs-client/react need a <RelayProvider> above them.');
  return context.client;
}

/** @template Snapshot @param {string | null | undefined} channel @param {(client: Client) => Readable<Snapshot>} create */
function useOwnView(channel, create) {
  const client = useClient();
  return useView(useKept(() => create(client), [client, channel]));
}

/** @param {Declared.ClientProviderProps} props */
function ClientProvider({ client, children }) {
  const { relay } = useView(client);
  // A new user gets a new connection. Hidden components have no listeners, and this makes them drop the old user's data too.
  const value = useMemo(() => ({ client }), [client, relay]);
  return createElement(Context.Provider, { value }, children);
}

/** @param {Declared.RelayProviderProps} props */
function OwningProvider({ url, token, user, children }) {
  const latestToken = useLatest(token);
  const [getToken] = useState(
    () => () => (typeof latestToken.current === 'function' ? latestToken.current() : latestToken.current),
  );
  const source = typeof token === 'function' ? getToken : (token ?? null);
  const owned = useKept(
    () => ({ client: createClient({ url, token: source }), source, isMounted: false }),
    [JSON.stringify([url].flat()), user ?? null],
  );
  useEffect(() => {
    if (owned.source === source) return;
    owned.source = source;
    // The client reports a refusal in its `error`.
    owned.client.refresh(source).catch(() => {});
  }, [owned, source]);
  useEffect(() => {
    owned.isMounted = true;
    // An <Activity> around the provider closes the client while it is hidden.
    owned.client.retry();
    return () => {
      owned.isMounted = false;
      // Strict mode and hot reloads run an effect again at once. The connection and its queued messages survive that.
      Promise.resolve().then(() => owned.isMounted || owned.client.close());
    };
  }, [owned]);
  return createElement(ClientProvider, { client: owned.client }, children);
}

/** @type {typeof Declared.RelayProvider} */
export function RelayProvider(props) {
  const { client, url, token, user, children } =
    /** @type {Declared.RelayProviderProps & Declared.ClientProviderProps} */ (props);
  if (!client) return createElement(OwningProvider, { url, token, user }, children);
  if (url || token || user) {
    throw new TypeError('With `client`, pass `url` and `token` to createClient, and omit `user`.');
  }
  return createElement(ClientProvider, { client }, children);
}

/** @type {typeof Declared.useView} */
export function useView(view) {
  return useSyncExternalStore(view.subscribe, view.get, () => view.initial);
}

/** @type {typeof Declared.useRelay} */
export function useRelay() {
  return useView(useClient());
}

/** @type {typeof Declared.useChannel} */
export function useChannel(channel, options = {}) {
  const latest = useLatest(options);
  const snapshot = useOwnView(channel, (client) =>
    client.channel(channel, {
      since: options.since,
      get keep() {
        return latest.current.keep;
      },
      onMessage: (/** @type {Declared.Message<any>} */ message) => latest.current.onMessage?.(message),
      onGap: (gap) => latest.current.onGap?.(gap),
    }),
  );
  // The view applies a lower `keep` only at its next message.
  const { keep = KEEP_DEFAULT } = options;
  const messages = useMemo(
    () => snapshot.messages.slice(Math.max(0, snapshot.messages.length - keep)),
    [snapshot.messages, keep],
  );
  return /** @type {any} */ ({ ...snapshot, messages });
}

/** @type {typeof Declared.usePresence} */
export function usePresence(channel) {
  return useOwnView(channel, (client) => client.presence(channel));
}

/** @type {typeof Declared.useStream} */
export function useStream(channel) {
  return useOwnView(channel, (client) => client.stream(channel));
}

/** @type {typeof Declared.useLive} */
export function useLive(channel, options) {
  const latest = useLatest(options);
  return useOwnView(channel, (client) =>
    client.live(channel, {
      load: (context) => latest.current.load(context),
      get apply() {
        return latest.current.apply;
      },
      get interval() {
        return latest.current.interval;
      },
    }),
  );
}
