// Types that the modules of the backend share.

export interface HttpRequest {
  method: string;
  /** The path and query below the node's URL. */
  path: string;
  /** The names are in lower case. */
  headers: Record<string, string>;
  /** JSON text. */
  body?: string;
}

/** What `fetch` passes its requests to. */
export interface Dispatcher {
  readonly isMockActive?: boolean;
  dispatch(options: object, handler: object): unknown;
}

/** One request that has been started, and its response. The status and the headers are known after the first `read`. */
export interface Exchange {
  readonly status: number;
  /** Whether `read` has returned the whole body. */
  readonly isDone: boolean;
  /** Whether a failed request has certainly not reached the server. */
  readonly isUnsent: boolean;
  /** `name` is in lower case. */
  header(name: string): string | null;
  /** Waits up to `seconds` for the next text of the body, which can be empty. */
  read(seconds: number): Promise<string>;
  /** Abandons the response unless it is complete, which fails a pending `read`. */
  close(): void;
}
