// Types of `wrs-client/store`.
import type { StreamView } from '../stream/types.js';
import type { ConnectOptions, Connection, Payload, PublishOptions, Receipt } from '../wrs.js';

export type { StreamEvent, StreamStatus, StreamView } from '../stream/types.js';

/** A value that changes. It is a Svelte store. No function needs `this`. */
export interface Readable<Snapshot> {
  /** Returns an immutable snapshot, which keeps its identity until it changes. */
  readonly get: () => Snapshot;
  /**
   * Calls `listener` at once, and then at most once per frame after a change. Returns a function that removes it.
   * Without listeners a view pauses, and it resumes from its cursor with the next one.
   */
  readonly subscribe: (listener: (snapshot: Snapshot) => void) => () => void;
  /** The first snapshot, which is what a server has rendered. */
  readonly initial: Snapshot;
}

/** A view also has the values and methods of its current snapshot. */
export type View<Snapshot> = Readable<Snapshot> & Snapshot;

export interface StatusError extends Error {
  /** An HTTP status or a close code, such as 4403. 0 or 1006 means that there was no response. */
  readonly code: number;
}

export interface Health {
  /** `connecting` includes reconnecting, and a paused view. `closed` lasts until a retry. */
  readonly status: 'connecting' | 'open' | 'closed';
  /** The latest failure or refusal. It is cleared when the connection or subscription opens. */
  readonly error: StatusError | null;
}

export interface Retry {
  /** Tries again after a refusal, a failed load or `close()`. */
  readonly retry: () => void;
}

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
  /** Where to start: a cursor, `now`, `all`, `-50` or `30s`. By default, a view copies the messages of a running one, or else starts at `now`. */
  since?: string | number | null;
  /** How many of the newest messages `messages` has. The default is 200. */
  keep?: number;
  /** Called for each message as it arrives. */
  onMessage?: (message: Message<Data>) => void;
  /** Called for each gap. `lost` is the number of missed messages, or `null` if that is unknown. */
  onGap?: (gap: { lost: number | null }) => void;
}

export interface ChannelState<Data = unknown> extends Health, Retry {
  /** Oldest first. A gap clears them, except after a pause or reconnect on a channel without a history. */
  readonly messages: readonly Message<Data>[];
  /** How often messages were missed. Without a history, each pause and reconnect counts. */
  readonly gaps: number;
  /** Whether `gaps` is above 0. */
  readonly hasGap: boolean;
  /** Publishes like `Connection.publish`, and waits for the connection. */
  readonly publish: (data: unknown extends Data ? Payload : Data, options?: PublishOptions) => Promise<Receipt>;
}

export interface PresenceState<Info = unknown, State = unknown> extends Health, Retry {
  /** The users who are online, including this one. `info` is the claim in the user's token. */
  readonly users: readonly { readonly user: string; readonly info: Info | null }[];
  /** Every other connection that has a state. Clients set their states, so check a value before you use it. */
  readonly others: readonly { readonly member: string; readonly user: string; readonly state: State }[];
  /** Sets this connection's state, or clears it with `null`. A refusal, or more than 1 KiB of JSON, sets `error`. */
  readonly setState: (state: State | null) => void;
}

export interface StreamState<Result = unknown, Progress = unknown, Data = unknown> extends StreamView<Result, Progress, Data>, Retry {}

export interface LiveOptions<Data, Change = any> {
  /**
   * Gets the current data from the backend. It must throw if that fails. `signal` fires when the result is no longer needed.
   * `previous` is the view's `data`, or `undefined`. Its type is `any`, because TypeScript could otherwise not infer `Data` from the result.
   */
  load: (context: { signal: AbortSignal; previous: any }) => Data | Promise<Data>;
  /**
   * Returns `data` with a message's change, without modifying it. `data` can already contain that change or a newer one, so compare
   * versions. Without `apply`, every message causes a reload.
   */
  apply?: (data: Data, message: Message<Change>) => Data;
  /** The shortest time between two loads that messages cause, in seconds, up to 300. The default is 0. */
  interval?: number;
}

export interface LiveState<Data = unknown> extends Retry {
  /** It is `undefined` until the first load, and after a refusal or a change of the user. */
  readonly data: Data | undefined;
  /** Whether `data` may be outdated: before and during a load, and while the subscription is not open. */
  readonly isStale: boolean;
  /** The status of the subscription. */
  readonly status: Health['status'];
  /** The exception of the last load or of an `apply` that keeps throwing, or else the subscription's error. */
  readonly error: (Error & { readonly code?: number }) | null;
  /** Loads now, and aborts a running load. */
  readonly reload: () => void;
  /** Changes `data` in order with the messages. Like `apply`, the function can get data that already has its change. */
  readonly update: (change: (data: Data) => Data) => void;
}

export interface ClientOptions {
  /** The server's URL, or several to fail over between nodes. */
  url: string | URL | (string | URL)[];
  /** The user's JWT, or a function that gets one, as for `connect`. */
  token?: ConnectOptions['token'];
}

export interface ClientState extends Health, Retry {
  /** It is `null` until the client connects, and is replaced when the user changes. */
  readonly relay: Connection | null;
  /** The user that the server has verified, or `null`. */
  readonly user: string | null;
  /** Applies a new token now, as after a login or logout: the given one, or else the next from the token function. */
  readonly refresh: (token?: ConnectOptions['token']) => Promise<void>;
  /** Disconnects until `retry()` or `refresh()`, and rejects the messages that are still queued. */
  readonly close: () => void;
}

/** A view without a channel subscribes to nothing. Its status is `closed`, or `waiting` for a stream. */
export type ChannelName = string | null | undefined;

export interface Client extends View<ClientState> {
  /** Receives and publishes the messages of a channel. */
  channel<Data = unknown>(channel: ChannelName, options?: ChannelOptions<Data>): View<ChannelState<Data>>;
  presence<Info = unknown, State = unknown>(channel: ChannelName): View<PresenceState<Info, State>>;
  /** Reads a stream from its start. */
  stream<Result = unknown, Progress = unknown, Data = unknown>(channel: ChannelName): View<StreamState<Result, Progress, Data>>;
  /** Loads data from the backend, and keeps it current with the channel's messages. */
  live<Data, Change = any>(channel: ChannelName, options: LiveOptions<Data, Change>): View<LiveState<Data>>;
}

/** Creates a client with one connection for all its views. It connects when it or a view gets its first listener. */
export function createClient(options: ClientOptions): Client;
