/** Types for `wrs.js`, which every node serves and the `wrs-client` package contains. */

export interface Options {
  /** The channel token. Defaults to the URL's `token` parameter. The client never sends it in a URL, so it stays out of logs. */
  token?: string | null;
  /**
   * Where to start: a cursor (messages after it), `now` (the default), `all`, `-5` for the last five messages, or a maximum age such
   * as `30s`. `undefined`, `null` and `''` mean `now`, so you can pass a stored cursor without checking it.
   */
  since?: string | number | null;
  /**
   * On a channel with a history, messages are published over HTTP and retried until the server confirms them. Set this to `false` to
   * publish over the WebSocket when one is open. That is faster, but messages in flight are lost if the connection drops.
   */
  confirm?: boolean;
  /** Set this to `false` to skip the messages that this client publishes. It is the same as `?echo=false` in the URL. */
  echo?: boolean;
}

export interface OpenEvent extends Event {
  /** With `since: 'all'`, the number of older messages that are no longer stored. It is 0 after a reconnect. */
  readonly evicted: number;
}

export interface MessageOfChannel extends MessageEvent<string | ArrayBuffer> {
  /** The cursor to resume from after this message; empty on a channel without a history. */
  readonly lastEventId: string;
  /** The position of this message, or `null` on a channel without a history. */
  readonly cursor: string | null;
  /** Parses `data` as JSON. Throws a `SyntaxError` if it is not. The type is not checked. */
  json<Data = any>(): Data;
}

export interface GapEvent extends Event {
  /** The number of missed messages, or `null` if it is unknown because the history was reset. */
  readonly lost: number | null;
}

export interface TroubleEvent extends Event {
  /** What went wrong. */
  readonly message: string;
  /** An HTTP status or a close code. 0 or 1006 means that there was no response. */
  readonly code: number;
  /** Messages that were rejected, or whose outcome is unknown. They are not retried. */
  readonly data?: (string | Blob)[];
  /** Whether the messages in `data` may have been published. */
  readonly isUncertain?: boolean;
}

export interface EndEvent extends Event {
  /**
   * 1000: `close()` was called. 4400: invalid option. 4401: token invalid, revoked or expired. 4404, 4408: channel deleted or expired.
   * 4410: the stream is closed and complete.
   */
  readonly code: number;
  readonly reason: string;
  /** Whether this client closed the channel or the stream is complete, and all queued messages were sent. */
  readonly wasClean: boolean;
}

export interface ChannelEvents {
  open: OpenEvent;
  message: MessageOfChannel;
  gap: GapEvent;
  error: TroubleEvent;
  close: EndEvent;
}

export interface Channel extends EventTarget {
  /** 0: connecting or reconnecting. 1: open. 2: closing, once queued messages are sent. 3: closed. */
  readonly readyState: number;
  /** The cursor to resume from. `null` before the first connection and on a channel without a history. */
  readonly cursor: string | null;
  /** With `since: 'all'`, the number of messages that are missing at the start. It is set before `open`. */
  readonly evicted: number;
  /** The size of the send queue, counting characters for text and bytes for binary messages. */
  readonly bufferedAmount: number;

  /** Called when the channel connects or reconnects. */
  onopen?: ((event: OpenEvent) => void) | null;
  onmessage?: ((event: MessageOfChannel) => void) | null;
  /** Called when messages were missed because they are no longer in the history. */
  ongap?: ((event: GapEvent) => void) | null;
  /** Called when connecting fails or the connection is lost (the client retries automatically), or when the messages in `data` were rejected. */
  onerror?: ((event: TroubleEvent) => void) | null;
  /** Called when the channel is closed permanently. */
  onclose?: ((event: EndEvent) => void) | null;

  /** Publishes a message, or queues it until connected. Throws if the channel is closed or the queue would exceed 16 MiB. */
  send(data: string | ArrayBuffer | ArrayBufferView<ArrayBuffer> | Blob): void;
  /** Closes the channel once queued messages have been sent, or sending has failed. */
  close(code?: number, reason?: string): void;

  addEventListener<K extends keyof ChannelEvents>(
    type: K, listener: (event: ChannelEvents[K]) => void, options?: boolean | AddEventListenerOptions): void;
  addEventListener(type: string, listener: EventListenerOrEventListenerObject | null, options?: boolean | AddEventListenerOptions): void;
  removeEventListener<K extends keyof ChannelEvents>(
    type: K, listener: (event: ChannelEvents[K]) => void, options?: boolean | EventListenerOptions): void;
  removeEventListener(type: string, listener: EventListenerOrEventListenerObject | null, options?: boolean | EventListenerOptions): void;
}

/**
 * Connects to a channel, and reconnects automatically after failures.
 * @param urls The channel's URL, `http://relay/channels/ID`, optionally with `/connect` or `?token=`. Pass several URLs to fail over
 * between nodes.
 */
export function join(urls: string | URL | (string | URL)[], options?: Options): Channel;

/** A token, or nothing for an anonymous client. */
export type Token = string | null | undefined;

export interface ConnectOptions {
  /**
   * The user's JWT, or a function that gets a new one. The function is called for every connection, before the token expires and after a
   * 401. If it throws or takes 30 seconds, the connection fires `error` and calls it again. Defaults to the URL's `token` parameter.
   *
   * It may return nothing until the user has logged in. The connection then belongs to that user. It closes with 4401 and the reason
   * `other-user` for another user's token, or `logged-out` for none.
   */
  token?: Token | (() => Token | Promise<Token>);
}

export interface SubscribeOptions {
  /**
   * Where to start: a cursor, `now` (the default), `all`, `-5` or `30s`. `null` and `''` mean `now`. A wildcard takes `now`, or `-1` for
   * the latest message of each channel.
   */
  since?: string | number | null;
  /** A channel token or a scoped token, for a channel that the user's JWT does not cover. */
  token?: string;
  /** Set this to `false` to skip the messages that this connection publishes to the channel. */
  echo?: boolean;
  /** This connection's first presence state, as for `setState`. */
  state?: unknown;
}

export interface PublishOptions {
  /** The event name that subscribers see. */
  name?: string;
  /**
   * For values that the next one outdates, such as positions. It replaces the channel's unsent message that has the same `name` and also
   * `latest`. That call then resolves with `isReplaced`.
   */
  latest?: boolean;
  /** An idempotency key. With it, a message whose outcome is unknown is retried. Pass one only on a history or a work queue. */
  key?: string;
  /** Only on a work queue: how long the task waits before it is ready, with a unit, such as `'10s'`. At most 366 days. */
  delay?: string;
  /** Instead of `delay`: when the task is ready, as a `Date` or an RFC 3339 time with an offset. A past time means now. */
  at?: Date | string;
  /**
   * On a work queue: tasks of one group run one at a time, in order, unless the queue has `ordered = false`. Other channels refuse it.
   * If the group has reached the queue's `groupSize`, the call rejects at once with the code `group-full`.
   */
  group?: string;
  /**
   * On a work queue: replaces the last task of `group`, if that has never started and was also added with `replace`. With `at`, the new time
   * wins. If such a task has started, it keeps its retries, and the new task starts after it has ended. It needs the right to manage the queue.
   */
  replace?: boolean;
  /** On a work queue: from -100 to 100, and a higher one starts first. A user's JWT may not set it. */
  priority?: number;
  /** A channel token or a scoped token. */
  token?: string;
}

/** Strings are published as text, bytes as a binary message, and other values as their JSON text. */
export type Payload = string | ArrayBuffer | ArrayBufferView<ArrayBuffer> | Blob | object | number | boolean | null;

export interface Receipt {
  /** The position of the message, or `null` on a channel without a history. */
  readonly cursor: string | null;
  /** The number of clients of the channel. */
  readonly clients: number;
  /** The group of a task. It is missing if the channel has ignored it. */
  readonly group?: string;
  /** Present if the key was already stored. The first data and options then apply. */
  readonly isRepeat?: boolean;
  /** Present if a later message with `latest` has replaced this one, which was not published. `cursor` is then `null`, and `clients` 0. */
  readonly isReplaced?: boolean;
}

/** The error with which `publish` and `refresh` reject. */
export interface RequestError extends Error {
  /** The HTTP status, or 0 if there was no response. */
  readonly status: number;
  /** Whether the message may have been published. */
  readonly isUncertain: boolean;
  /** The server's error code, such as `may-not-send`. */
  readonly code?: string;
  /** With the code `group-full`, the group that is full. */
  readonly group?: string;
}

export interface MessageOfSubscription extends MessageOfChannel {
  /** The message's own channel, which is not the pattern of a wildcard. */
  readonly channel: string;
  /** The publisher, as verified by the server. `undefined` if the publisher was not a user. */
  readonly user: string | undefined;
  /** The event name that the publisher chose. */
  readonly name: string | undefined;
  /** In a record of a feed: where and when it happened. Every `MessageEvent` has another `source`. */
  readonly feedSource: { readonly channel: string; readonly cursor: string | null; readonly time: number } | undefined;
  /** When the server received the message, in milliseconds since 1970. */
  readonly time: number;
}

export interface SyncedEvent extends Event {
  /** Whether the snapshot has left out channels, because there are more than the namespace's `maxSnapshot`. */
  readonly truncated: boolean;
}

export interface RemovedEvent extends Event {
  readonly channel: string;
}

export interface JoinEvent<Info> extends Event {
  readonly user: string;
  readonly info: Info | null;
}

export interface LeaveEvent extends Event {
  readonly user: string;
}

export interface MemberState<State> {
  readonly user: string;
  readonly state: State;
}

/** `state` is `null` if the member has none any more. */
export interface StateEvent<State> extends Event, MemberState<State | null> {
  /** Identifies one connection of the user. */
  readonly member: string;
}

export interface RetryEvent extends Event {
  /** What went wrong. */
  readonly message: string;
  /** An HTTP status or a close code. 0 or 1006 means that there was no response. */
  readonly code: number;
}

export interface ClosedEvent extends Event {
  /** 1000: `close()` was called. Otherwise the server's close code, or 4000 plus the HTTP status of a refusal. */
  readonly code: number;
  readonly reason: string;
}

export interface SubscriptionEvents<Info, State = unknown> {
  /** The subscription has started or resumed. */
  open: OpenEvent;
  message: MessageOfSubscription;
  /** Messages were missed. */
  gap: GapEvent;
  /** On a wildcard with `since: -1`: a snapshot is complete, and `latest` is up to date. */
  synced: SyncedEvent;
  /** On a wildcard: a matching channel was deleted or has expired, or a snapshot no longer has a message for it. */
  removed: RemovedEvent;
  /** `users` has changed. */
  presence: Event;
  /** A user has come online, or the user's `info` has changed. */
  join: JoinEvent<Info>;
  leave: LeaveEvent;
  /** `states` has changed. */
  state: StateEvent<State>;
  /** The server cannot serve the subscription at the moment, and the client retries. Or the state could not be set. */
  error: RetryEvent;
  /** The subscription has ended permanently. */
  close: ClosedEvent;
}

export interface ConnectionEvents {
  /** The client has connected or reconnected. */
  open: Event;
  /** Connecting or refreshing the token has failed, or the connection was lost. The client retries. */
  error: RetryEvent;
  /** The connection has ended permanently. */
  close: ClosedEvent;
}

/** One optional handler per event, such as `onopen`. */
export type Handlers<Events> = { [K in keyof Events & string as `on${K}`]?: ((event: Events[K]) => void) | null };

export interface EventsOf<Events> extends EventTarget {
  /** 0: connecting or reconnecting. 1: open. 3: closed. */
  readonly readyState: number;

  addEventListener<K extends keyof Events>(type: K, listener: (event: Events[K]) => void, options?: boolean | AddEventListenerOptions): void;
  addEventListener(type: string, listener: EventListenerOrEventListenerObject | null, options?: boolean | AddEventListenerOptions): void;
  removeEventListener<K extends keyof Events>(type: K, listener: (event: Events[K]) => void, options?: boolean | EventListenerOptions): void;
  removeEventListener(type: string, listener: EventListenerOrEventListenerObject | null, options?: boolean | EventListenerOptions): void;
}

/** `Info` is the type of the `info` claim in the users' tokens. */
export interface Subscription<Info = unknown, State = unknown>
  extends EventsOf<SubscriptionEvents<Info, State>>, Handlers<SubscriptionEvents<Info, State>> {
  /** The name, id or pattern that was passed to `subscribe`. */
  readonly channel: string;
  /** The cursor to resume from. `null` on a channel without a history, and before the first `open` unless `since` is a cursor. */
  readonly cursor: string | null;
  /** On a wildcard with `since: -1`, the latest message of each matching channel. Otherwise empty. */
  readonly latest: ReadonlyMap<string, MessageOfSubscription>;
  /** With `since: 'all'`, the number of messages that are missing at the start. It is set before `open`. */
  readonly evicted: number;
  /** The users who are online, and their `info`. Empty on a channel without presence. */
  readonly users: ReadonlyMap<string, Info | null>;
  /** The presence states by member, including this connection's own. Clients set them, so check a value before you use it. */
  readonly states: ReadonlyMap<string, MemberState<State>>;
  /** This connection's key in `states`. It changes with every reconnect, and is `null` on a channel without presence state. */
  readonly member: string | null;

  /**
   * Sets this connection's presence state, or clears it with `null`. The client sends the newest value, and sends it again after a
   * reconnect. A refusal fires `error`. Throws a `RangeError` if the value has more than 1 KiB of JSON.
   */
  setState(state: State | null): void;
  /** Publishes to this channel, like `Connection.publish`. */
  publish(data: Payload, options?: PublishOptions): Promise<Receipt>;
  /** Unsubscribes. No event follows the `close` event. */
  close(): void;
}

export interface Connection extends EventsOf<ConnectionEvents>, Handlers<ConnectionEvents> {
  /** The user that the server has verified. `null` for an anonymous client, and until the server has reported it. */
  readonly user: string | null;
  /** The active transport, or `null` while there is none. */
  readonly transport: 'websocket' | 'sse' | null;

  /**
   * Subscribes to a channel by name or id, or to all that match a wildcard such as `device:*`. Throws if the connection is closed or
   * already has this subscription.
   */
  subscribe<Info = unknown, State = unknown>(channel: string, options?: SubscribeOptions): Subscription<Info, State>;
  /**
   * Publishes a message, after the earlier messages for the same channel but without waiting for their receipts. Waits for a connection,
   * and retries while that is safe, for up to four minutes.
   * Rejects with a `RequestError`, or with a `RangeError` if more than 16 MiB would be queued.
   */
  publish(channel: string, data: Payload, options?: PublishOptions): Promise<Receipt>;
  /** Replaces the token now, for example after the user's rights have changed. Rejects with a `RequestError`. */
  refresh(): Promise<void>;
  /** Closes the connection and its subscriptions, and rejects the messages that are still queued. */
  close(): void;
}

/**
 * Opens one connection for any number of channels, and reconnects automatically after failures.
 * @param urls The server's URL, such as `http://relay`. Pass several URLs to fail over between nodes.
 */
export function connect(urls: string | URL | (string | URL)[], options?: ConnectOptions): Connection;

/**
 * Returns an id as one segment of a channel name, or as a group: `org:user` becomes `org!3Auser`. Different ids have different segments.
 * Throws a `RangeError` if the result exceeds 198 bytes, and a `TypeError` unless the id is a safe integer or a non-empty string of valid Unicode.
 */
export function segment(id: string | number): string;
