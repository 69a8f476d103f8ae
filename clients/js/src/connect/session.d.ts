import type { Emitter } from '../events.js';
import type { Link } from '../link.js';
import type { Context, Multiplexer } from './transports.js';

/** What the parts of a `Connection` may use of it. */
export interface Session {
  readonly target: Emitter & { user: string | null };
  readonly link: Link<Context>;
  /** The open transport, if there is one. */
  transport(): Multiplexer | null;
  /** Replaces the event stream, whose channels and user are fixed. Without `keepsToken`, the application is asked for a token. */
  reopen(keepsToken: boolean): void;
}
