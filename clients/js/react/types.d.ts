// Types of `wrs-client/react`.
import type { ReactElement, ReactNode } from 'react';
import type { StreamView } from '../stream/types.js';
import type { ConnectOptions, Connection, Payload, PublishOptions, Receipt } from '../wrs.js';

export type { StreamStatus, StreamView } from '../stream/types.js';

export interface RelayProviderProps {
  /** The server's URL, or several to fail over between nodes. A new value reconnects. */
  url: string | URL | (string | URL)[];
  /** The user's JWT, or a function that gets one, as for `connect`. A new string reconnects, and a new function does not. */
  token?: ConnectOptions['token'];
  /** Identifies the user who is logged in. A new value reconnects. It is not sent to the server. */
  user?: string | number | null;
  children?: ReactNode;
}

/** Holds one connection for all hooks below it. It connects when it mounts, so rendering on a server opens nothing. */
export function RelayProvider(props: RelayProviderProps): ReactElement;

export interface HookError extends Error {
  /** An HTTP status or a close code, such as 4403. 0 or 1006 means that there was no response. */
  readonly code: number;
}

export interface Health {
  /** `connecting` includes reconnecting. `closed` is permanent. */
  readonly status: 'connecting' | 'open' | 'closed';
  /** The latest failure or refusal. It is cleared when the connection or subscription opens. */
  readonly error: HookError | null;
}

export interface RelayState extends Health {
  /** It is `null` until the provider has mounted. */
  readonly relay: Connection | null;
}

export function useRelay(): RelayState;

export interface Message<Data = unknown> {
  /** The message's own channel, which is not the pattern of a wildcard. */
  readonly channel: string;
  /** It is unique within the channel, so it can be a `key`. It is `null` on a channel without a history. */
  readonly cursor: string | null;
  /** The publisher, as verified by the server. `undefined` if the publisher was not a user. */
  readonly user: string | undefined;
  /** The event name that the publisher chose. */
  readonly name: string | undefined;
  /** When the server received the message, in milliseconds since 1970. */
  readonly time: number;
  readonly data: string | ArrayBuffer;
  /** Parses `data` as JSON. Throws a `SyntaxError` if it is not. The type is not checked. */
  json(): Data;
}

export interface ChannelOptions<Data = unknown> {
  /** Where to start: a cursor, `now` (the default), `all`, `-50` or `30s`. The first `useChannel` on a channel decides, when it mounts. */
  since?: string | number | null;
  /** How many of the newest messages `messages` has. The default is 200. */
  keep?: number;
  /** Called for each message as it arrives. A new function does not subscribe again. */
  onMessage?: (message: Message<Data>) => void;
}

export interface ChannelState<Data = unknown> extends Health {
  /** Oldest first. */
  readonly messages: readonly Message<Data>[];
  /** Whether messages were missed. A gap clears `messages`. */
  readonly hasGap: boolean;
  /** Publishes like `Connection.publish`, and waits for the connection. */
  readonly publish: (data: unknown extends Data ? Payload : Data, options?: PublishOptions) => Promise<Receipt>;
}

/** Receives and publishes the messages of a channel. Without a channel, it subscribes to nothing and its status is `closed`. */
export function useChannel<Data = unknown>(channel: string | null | undefined, options?: ChannelOptions<Data>): ChannelState<Data>;

export interface PresenceState<Info = unknown, State = unknown> extends Health {
  /** The users who are online, including this one. `info` is the claim in the user's token. */
  readonly users: readonly { readonly user: string; readonly info: Info | null }[];
  /** Every other connection that has a state. Clients set their states, so check a value before you use it. */
  readonly others: readonly { readonly member: string; readonly user: string; readonly state: State }[];
  /** Sets this connection's state, or clears it with `null`. A refusal, or more than 1 KiB of JSON, sets `error`. */
  readonly setState: (state: State | null) => void;
}

export function usePresence<Info = unknown, State = unknown>(channel: string | null | undefined): PresenceState<Info, State>;

/** Reads a stream from its start. Without a channel, its status is `waiting`. */
export function useStream<Result = unknown, Progress = unknown>(channel: string | null | undefined): StreamView<Result, Progress>;
