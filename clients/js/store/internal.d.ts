// Types that the store's modules share.
import type { Fields } from '../src/internal.js';
import type { PublishOptions, Receipt, Subscription } from '../wrs.js';
import type { Health } from './types.js';

/** What one kind of view makes of a channel's events, for one user. */
export interface Projection {
  /** Where to start. `null` means that it needs no messages, and `undefined` that it starts like a running view. */
  readonly since: string | number | null | undefined;
  /** Whether it needs no further events. */
  readonly hasEnded?: boolean;
  /** Whether the deletion of the channel closes the view. Other views subscribe again. */
  readonly endsWithChannel?: boolean;
  /** Gets `open`, `gap`, `close`, `presence` and `state`, and each message after its start once. */
  handle(event: Fields, subscription: Subscription): void;
  /** The view's values and methods. Unchanged values keep their identity. */
  snapshot(health: Health): Fields;
  /** The view has got its first listener. */
  resume?(): void;
  /** The view has lost its last listener. */
  pause?(): void;
  /** The subscription is retried after a `close`. Returns true to read from `since` again, instead of the view's cursor. */
  reopen?(): boolean;
  /** The application has called `retry()`. */
  retry?(): void;
}

/** What a projection can do. */
export interface ProjectionHost {
  /** Notifies the listeners before the next frame. */
  invalidate(): void;
  /** Notifies the listeners now. */
  update(): void;
  publish(data: unknown, options?: PublishOptions): Promise<Receipt>;
  setState(state: unknown): void;
}

export interface CloseReason {
  code: number;
  reason: string;
}
