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
}

export interface MessageOfChannel extends MessageEvent<string | ArrayBuffer> {
  /** The cursor to resume from after this message; empty on a channel without a history. */
  readonly lastEventId: string;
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
}

export interface EndEvent extends Event {
  /** 1000: `close()` was called. 4400: invalid option. 4401: token invalid, revoked or expired. 4404, 4408: channel deleted or expired. */
  readonly code: number;
  readonly reason: string;
  /** Whether this client closed the channel and all queued messages were sent. */
  readonly wasClean: boolean;
}

export interface ChannelEvents {
  open: Event;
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
  /** The size of the send queue, counting characters for text and bytes for binary messages. */
  readonly bufferedAmount: number;

  /** Called when the channel connects or reconnects. */
  onopen?: ((event: Event) => void) | null;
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
