// Types that the modules of the browser client share. The public types are in `../wrs.d.ts`.

export type Urls = string | URL | (string | URL)[];

/** A JSON object of the server's protocol: an event, an operation, or the result of an operation. */
export type Fields = Record<string, any>;

/** `isOwn` says that the response is from wrs, and not from a proxy. */
export type Failure = Error & { status?: number; code?: string; isOwn?: boolean; isFinal?: boolean };

/** A channel or a server, on one node. */
export interface Endpoint {
  /** The HTTP URL, without a query or a trailing slash. */
  base: string;
  /** The query for every request. It never contains the token. */
  query: string;
  token: string | null;
}

/**
 * Reports an event of a transport, such as `open`, `message`, `beat` or `close`. An `open` with `isPassive` means that there is
 * nothing to receive, so no heartbeats will come. Its `heartbeat` is their interval in milliseconds, if that is known. `bytes` reports
 * that part of an HTTP response has arrived.
 */
export type Emit = (name: string, fields?: Fields) => void;

export interface RunningTransport {
  stop(): void;
  /** Only on the WebSocket of `join`. */
  socket?: WebSocket;
}

export type Transport<Context> = (endpoint: Endpoint, context: Context, emit: Emit) => RunningTransport;

/** A message in a `SendQueue`. */
export interface Outgoing<Content> {
  content: Content;
  size: number;
  /** After this time, the message is no longer retried. */
  deadline: number;
  /** Called once, with the receipt, the final failure, or `isReplaced`. */
  settle(result: Fields): void;
  /** The result of the current attempt. */
  result?: Fields;
  /** The application's idempotency key, or from the first attempt on a numbered one. */
  key?: string;
  sequence?: number;
  /** Tasks with the same value count towards the same `groupSize`. One with `replace` has none, because it may fit into a full group. */
  quota?: string;
  /** Only with `latest`, and derived from its name. A later message with the same slot replaces it. */
  slot?: string;
  /** Orders the messages by the time since which their slots wait. */
  rank?: number;
  /** Whether an attempt may have published it. */
  isUncertain?: boolean;
  /** When the first such attempt started, or else the latest attempt. */
  sentAt?: number;
  /** Whether the server may deliver it to this client in spite of `echo: false`. */
  mayReturn?: boolean;
}

/** The publisher of numbered keys: its random id, and its next sequence. */
export interface Sequencer {
  id: string;
  next: number;
}

/** Returns the fields that let the server recognize a retry. Call it in order, and for the first message of each request at least. */
export type Stamp<Content> = (message: Outgoing<Content>) => { key: string; resent?: number };

/** How a `SendQueue` sends its messages. */
export interface Publisher<Content> {
  /** HTTP requests can overtake each other, and the server cannot tell which subscriber has sent them. */
  isHttp: boolean;
  /** How many messages may await their results. */
  maxInFlight(isRetrying: boolean): number;
  /**
   * Sends the first messages, at least one, and returns a result for each that it has sent. A failure with `mustSplit` means that a
   * request with several messages was refused as a whole.
   */
  publish(messages: Outgoing<Content>[], stamp: Stamp<Content>, pipeline: number): Promise<Fields>[];
}
