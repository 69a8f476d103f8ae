// Types of `wrs-client/testing`, which runs a real server for tests and development.
import type { Id, Relay, Task, TokenOptions } from '../backend/types.js';

export interface Server {
  readonly url: string;
  readonly apiToken: string;
  readonly jwtSecret: string;
  /** The secret that signs the requests of namespaces with `authorize`. */
  readonly authorizeSecret: string;
  /** A client with the API token. */
  readonly relay: Relay;
  /** The last 64 KiB of the server's output since it was last started. */
  readonly log: string;
  /** Signs a user's token. */
  token(user: Id, options?: TokenOptions): string;
  /**
   * Runs the ready tasks and those that they add, one at a time, and resolves to the number of attempts. If the handler throws, its attempt
   * fails as in a worker, and this rejects with the same error. With `delayed`, the tasks that wait for a time or a retry run too, in the
   * order of their times. With an outbox, it waits for the committed rows before each task, and rejects like `forwardOutbox`.
   */
  drain(queue: string, handler: (task: Task) => unknown, options?: { delayed?: boolean }): Promise<number>;
  /** Waits until the committed rows of the outbox are forwarded. Rejects once for a row that is refused or has no channel. */
  forwardOutbox(): Promise<void>;
  /** Deletes all channels, lifts all revocations, and forgets cached rights. It first waits for the rows of an outbox. */
  reset(): Promise<void>;
  /** Kills the server as a crash would, and starts it again with the same address and data. */
  restart(): Promise<void>;
  /** Ends the server, and deletes its data. */
  stop(): Promise<void>;
}

export interface ServerOptions {
  /** A `wrs.toml`, of which only the namespaces are used. The default is the file that `wrs init` writes. */
  config?: string | URL;
  /** The URL of a PostgreSQL database, whose outbox the server forwards. */
  outbox?: string | URL;
}

/** Starts a server on free loopback ports, with a temporary data directory and new secrets. Rejects with its log if it does not become ready. */
export function startServer(options?: ServerOptions): Promise<Server>;
