'use client';
// The entry point `wrs-client/react`. types.d.ts documents it. The state is outside React, in a `RelayStore` and its `ChannelStore`s.
import { createContext, createElement, useCallback, useContext, useEffect, useMemo, useRef, useSyncExternalStore } from 'react';
import { IDLE_RELAY, RelayStore } from './relay-store.js';
import { VIEWS } from './views.js';

/** @import { Consumer } from './channel-store.js' */
/** @import * as Declared from './types.js' */

const KEEP_DEFAULT = 200;

const Context = createContext(/** @type {RelayStore | null} */ (null));

/** A reference to the value of the latest render. @template T @param {T} value */
function useLatest(value) {
  const ref = useRef(value);
  useEffect(() => { ref.current = value; });
  return ref;
}

function useStore() {
  const store = useContext(Context);
  if (!store) throw new Error('The hooks of wrs-client/react need a <RelayProvider> above them.');
  return store;
}

/**
 * Subscribes while the component is mounted, and returns one view of the channel.
 * @param {Consumer['kind']} kind @param {string | null | undefined} channel @param {Declared.ChannelOptions<any>} [options]
 */
function useView(kind, channel, options = {}) {
  const [store, latest, { keep = KEEP_DEFAULT }] = [useStore(), useLatest(options), options];
  const subscribe = useCallback((/** @type {() => void} */ onChange) => {
    if (!channel) return () => {};
    return store.attach(channel, { kind, keep, since: latest.current.since, onChange, onMessage: (message) => latest.current.onMessage?.(message) });
  }, [store, kind, channel, keep, latest]);
  const initial = channel ? VIEWS[kind].initial : VIEWS[kind].withoutChannel;
  return useSyncExternalStore(subscribe, () => (channel && store.snapshotOf(channel, kind)) || initial, () => initial);
}

/** @type {typeof Declared.RelayProvider} */
export function RelayProvider({ url, token, user, children }) {
  const latestToken = useLatest(token);
  const [urls, fixedToken, canRenew] = [JSON.stringify([url].flat()), typeof token === 'string' ? token : null, typeof token === 'function'];
  const store = useMemo(() => {
    const getToken = () => (typeof latestToken.current === 'function' ? latestToken.current() : latestToken.current);
    return new RelayStore(JSON.parse(urls), canRenew ? getToken : fixedToken);
  }, [urls, fixedToken, canRenew, user ?? null]);
  useEffect(() => store.start(), [store]);
  return createElement(Context.Provider, { value: store }, children);
}

/** @type {typeof Declared.useRelay} */
export function useRelay() {
  const store = useStore();
  const subscribe = useCallback((/** @type {() => void} */ onChange) => store.watch(onChange), [store]);
  return useSyncExternalStore(subscribe, () => store.snapshot, () => IDLE_RELAY);
}

/** @type {typeof Declared.useChannel} */
export function useChannel(channel, options = {}) {
  const [store, view, { keep = KEEP_DEFAULT }] = [useStore(), useView('messages', channel, options), options];
  // Another hook on the channel may keep more.
  const messages = useMemo(() => view.messages.slice(Math.max(0, view.messages.length - keep)), [view.messages, keep]);
  const publish = useCallback(/** @type {Declared.ChannelState<any>['publish']} */ (data, more) => store.publish(channel, data, more), [store, channel]);
  return { ...view, messages, publish };
}

/** @type {typeof Declared.usePresence} */
export function usePresence(channel) {
  const store = useStore();
  const setState = useCallback((/** @type {unknown} */ state) => { if (channel) store.setState(channel, state); }, [store, channel]);
  return { ...useView('presence', channel), setState };
}

/** @type {typeof Declared.useStream} */
export function useStream(channel) {
  return useView('stream', channel);
}
