// Types of `wrs-client/backend`, the client for Node.js backends.

/** These types describe Temporal by its tags, so that they need no particular `lib`. */
interface Tagged<Tag extends string> {
  readonly [Symbol.toStringTag]: Tag;
}

/** A number of seconds, text with a unit such as `'10m'`, or a `Temporal.Duration` without months and years. */
export type Duration = number | string | Tagged<'Temporal.Duration'>;

/** A string or an integer. `7` and `'7'` are the same id. */
export type Id = string | number | bigint;

/** Strings in an array, a `Set` or another iterable that is not itself a string. */
export type List<Item extends string = string> = Iterable<Item> & object;

/** Where a record of a feed comes from. `channel` and `cursor` identify a message, even if it is copied twice. */
export interface Source {
  channel: string;
  cursor: string | null;
  time: number;
}

/** A message, or a notice from the server. */
export interface Event {
  /** Only a wildcard has `synced` and `removed`, and only a feed has the kinds after them. */
  kind: 'message' | 'gap' | 'closed' | 'synced' | 'removed' | 'occupied' | 'vacated' | 'join' | 'leave' | 'resync';
  /** On a wildcard, the channel of a message or of `removed`. */
  channel: string | null;
  /** Pass it as `since` to resume this channel after the event. A channel without a history has none. */
  cursor: string | null;
  data: string | Uint8Array;
  /** Unix time in milliseconds. */
  time: number | null;
  user: string | null;
  name: string | null;
  source: Source | null;
  /** The number of messages in a gap, if it is known. */
  lost: number | null;
  /** The presence info of a user who joins. */
  info: any;
  /** Whether the snapshot that `synced` completes has left out channels. */
  truncated: boolean;
  /** Parses `data` as JSON. */
  json(): any;
}

/** One attempt at a task of a work queue. `cursor` is the same in every attempt. */
export interface Task extends Event {
  attempt: number;
  group: string | null;
  /** It is 0 unless the task was added with another. */
  priority?: number;
  /** The name of the queue. A task from a webhook has none. */
  queue: string | null;
  /** The name under which `work` has leased it: the host and the process id. */
  worker?: string | null;
  /** With `tracestate`, the W3C trace context of its publish. */
  traceparent?: string | null;
  tracestate?: string | null;
  /**
   * Aborted when the worker has lost the task, at `timeLimit`, and at `stopTimeout`. The handler should then end.
   * A handler that has read this field, or has passed the task to `stream`, is not acknowledged after that.
   */
  cancelled: AbortSignal;
}

/** The state of a task, or the record of a finished one. Times are Unix milliseconds, and a field that does not apply is null. */
export interface TaskInfo extends Event {
  state: 'ready' | 'delayed' | 'blocked' | 'leased' | 'dead' | 'succeeded' | 'cancelled' | 'replaced';
  attempts: number;
  group: string | null;
  priority: number;
  /** When a delayed or blocked task is due. */
  due: number | null;
  /** When the lease ends, unless it is extended. */
  deadline: number | null;
  worker: string | null;
  startedAt: number | null;
  finishedAt: number | null;
  failedAt: number | null;
  error: string | null;
  stack: string | null;
  /** Why a dead letter's last attempt has failed. */
  reason: 'nack' | 'expired' | 'disconnected' | null;
  result: any;
  /** Whether the handler has returned a result that could not be stored. */
  isResultOmitted: boolean;
}

/** The channels that have subscribers. With presence, each maps its users to their info. */
export type Occupancy = Map<string, Map<string, any>>;

/** The events of a channel or a wildcard. */
export interface Subscription extends AsyncGenerator<Event, void> {
  /** Connects now instead of at the first iteration. It is retried like any request. Once it resolves, no message is missed without a `gap`. */
  open(): Promise<Subscription>;
}

/** The events of a feed. Iterate over it once. */
export interface Feed extends AsyncIterable<Event> {
  /** The state after the latest event. It is empty until the first `resync`. */
  readonly occupancy: Occupancy;
  /** Connects now instead of at the first iteration. */
  open(): Promise<Feed>;
}

/** The stored messages of a channel, oldest first. */
export interface History extends Array<Event> {
  /** Whether messages after the requested position are no longer stored. */
  readonly hasGap: boolean;
  /** Whether the stream has ended. */
  readonly isClosed: boolean;
}

export interface Receipt {
  /** The position of a message or the id of a task. A channel without a history has none. */
  cursor: string | null;
  clients: number;
  /** Present if the key was already stored, by an earlier call or by an attempt of this one. The first data and options then apply. */
  isRepeat?: boolean;
}

/** The tasks of one group, in all and by state. The due tasks of a paused group are `blocked`. */
export interface GroupInfo {
  group: string;
  tasks: number;
  ready: number;
  delayed: number;
  blocked: number;
  leased: number;
  dead: number;
  bytes: number;
  /** Whether a publish gets `group-full`. */
  isFull: boolean;
  isPaused: boolean;
  /** The end of a timed pause in Unix milliseconds. */
  pausedUntil: number | null;
}

/** Groups of a queue, the largest first. */
export interface Groups extends Array<GroupInfo> {
  /** False while the server still counts the tasks that an older release has stored. */
  readonly isComplete: boolean;
}

/** A `Date`, an exact Temporal value, or text with an offset, which the server judges. It is at most 366 days ahead, and a past time means now. */
export type DueTime = Date | Tagged<'Temporal.Instant' | 'Temporal.ZonedDateTime'> | string | null;

export interface ScheduleSettings {
  /** An IANA name, such as `Europe/Berlin`. The default is UTC. */
  timezone?: string;
  /** Any JSON value. Each task is `{ due, data }`. */
  data?: unknown;
}

export interface ScheduleOptions extends ScheduleSettings {
  queue: string;
  cron: string;
}

/** Times are Unix milliseconds. */
export interface Schedule extends ScheduleOptions {
  name: string;
  timezone: string;
  next: number | null;
  /** When its last task was due. */
  last: number | null;
  lastState: string | null;
  source: 'file' | 'api';
}

export interface PublishOptions {
  name?: string;
  /** The sender. It needs the API token. */
  user?: Id | null;
  /** Your own idempotency key, which also covers a second call. Without it, the retries of this call are still stored once. */
  key?: Id | null;
  /** How long a task waits before it is ready, up to 366 days. */
  delay?: Duration | null;
  /** Instead of `delay`: when the task is ready. */
  at?: DueTime;
  /**
   * Tasks of one group run in order, unless the queue has `ordered = false`. While a group has reached the queue's `groupSize`, its
   * tasks are retried in order, and those of other groups overtake them. After `retryFor`, they fail with the code `group-full`.
   */
  group?: Id | null;
  /**
   * Replaces the last task of `group`, if that has never started, was also added with `replace`, and has the same `name` and `user`.
   * With `at`, the new time wins. With `delay`, the earlier time does. If such a task has started, it keeps its retries. The new task then
   * starts after it has ended, and inherits nothing from it.
   */
  replace?: boolean;
  /** From -100 to 100. A higher one starts first among the due tasks of its group. The default is 0. An ordered queue refuses it together with `group`. */
  priority?: number | null;
  /** With `tracestate`, a W3C trace context for the worker of a task. It replaces the one that `instrument` adds. */
  traceparent?: string | null;
  tracestate?: string | null;
}

/** One message of `publishMany`. */
export interface OutgoingMessage<Channel extends string | List = string> extends PublishOptions {
  channel: Channel;
  data: {} | null;
}

/** No method waits. Once `signal` is aborted, each throws its `reason`. */
export interface StreamWriter {
  /** Appends text. Throws `RangeError` beyond 8 MiB of unsent text and events. */
  write(text: string): void;
  /** Appends a JSON value, such as a tool call. Readers get it in order with the text. */
  event(value: {} | null): void;
  /** Replaces the progress, which is any JSON value. */
  progress(value: {} | null): void;
  /** Aborted at Stop, when the task is lost, or when a message cannot be sent. Pass it to whatever the block waits for. */
  readonly signal: AbortSignal;
  /** What readers get at the end, if the block returns nothing. */
  result: unknown;
  /** What readers get if the block throws. They never see the exception. */
  error: unknown;
}

export interface StreamOptions {
  /** The task that writes the stream. If it fails and will run again, the stream stays open for the next attempt. */
  task?: Task;
  /** For a job of another queue, such as BullMQ. If it is false, an exception leaves the stream open for the next attempt. */
  lastAttempt?: boolean;
  /** The shortest time between two messages. The default is 0.05 seconds, or 0.5 for progress alone. */
  interval?: Duration | null;
}

export interface FollowOptions {
  /** A cursor, or a position such as `all`, `now` or `-50`. A wildcard takes `now` or `-1`. */
  since?: string | number;
  /** Ends the iteration. */
  stop?: AbortSignal;
}

export interface WorkOptions {
  /** How many tasks run at once. The default is 1. */
  concurrency?: number;
  /** How soon the tasks of a crashed worker run again. The default is the queue's `lease`, or 30 seconds if the token cannot read that. */
  lease?: Duration | null;
  /** Cancels a handler that has run for this long, and fails its attempt. If it still runs 10 seconds later, `work` rejects.
   * After 10 more seconds the process exits, unless the program has its own signal handler. */
  timeLimit?: Duration | null;
  /** Cancels the handlers that still run this long after a stop, and releases their tasks. If one still runs 10 seconds later, `work` rejects. */
  stopTimeout?: Duration | null;
  /** Stores what the handler returns, if the queue has `keep`. A value that is not JSON or exceeds 16 KiB is logged and omitted. */
  results?: boolean;
  /** Stops the worker, instead of SIGINT and SIGTERM. */
  stop?: AbortSignal;
}

export type Fetch = (request: Request, options: { signal: AbortSignal }) => Promise<Response>;

export interface RelayOptions {
  /** How long a request is retried. The default is 30 seconds. */
  retryFor?: Duration;
  /** Sends all requests of this client, instead of the global `fetch` and its dispatcher. */
  fetch?: Fetch;
}

/** A client for one node, or for a list of nodes. */
export class Relay {
  constructor(url: string | URL | readonly (string | URL)[], token?: string, options?: RelayOptions);
  /** Publishes a message or adds a task: a string as text, bytes as binary, and anything else as JSON. A channel gets its messages in the order of the calls. */
  publish(channel: string, data: {} | null, options?: PublishOptions): Promise<Receipt>;
  /** Publishes to each channel. If some still fail after the retries, the error lists them in `failed`, and the others have the message. */
  publish(channels: List, data: {} | null, options?: PublishOptions): Promise<Receipt[]>;
  /**
   * Publishes different messages in few requests, in order for each channel, and after the earlier calls of `publish`. Nothing is sent if one
   * has an invalid argument. Once a message has failed, its channel gets no further request, but the rest of its own request can be stored.
   * It then rejects with the first error, whose `results` show what was published.
   */
  publishMany(messages: Iterable<OutgoingMessage>): Promise<Receipt[]>;
  /** A message for a list of channels has a list of receipts. */
  publishMany(messages: Iterable<OutgoingMessage<string | List>>): Promise<(Receipt | Receipt[])[]>;
  /** Runs `block`, sends what it writes, and closes the stream with its result. Resolves to that result, or to undefined after Stop. */
  stream<T>(channel: string, block: (out: StreamWriter) => T | Promise<T>, options?: StreamOptions): Promise<T | undefined>;
  /** Returns the stored messages, by default `all`, without waiting for new ones. */
  history(channel: string, options?: { since?: string | number }): Promise<History>;
  /** Closes a closable channel. For a stream, that means Stop. With the field `error`, which is any JSON value, the stream ends as `failed` instead. */
  closeStream(channel: string, options?: { error?: unknown }): Promise<void>;
  /** Yields the events of a channel or a wildcard, by default from `now`. After a lost connection, it resumes or reports a gap. */
  follow(channel: string, options?: FollowOptions): Subscription;
  /** Creates a feed unless it exists. It is a durable history, unless further channel settings say otherwise. */
  createFeed(name: string, channels: List, options?: { events?: List<'message' | 'occupancy' | 'presence'>; [setting: string]: unknown }): Promise<void>;
  /** Like `follow`, by default from `all`, and keeps the `occupancy` of the result current. */
  followFeed(name: string, options?: FollowOptions): Feed;
  /** Loads the occupied sources of a feed. */
  occupancy(feed: string): Promise<Occupancy>;
  /** Makes wrs ask the backend for these rights again. */
  recheck(filter: { user?: Id; channel?: string }): Promise<{ checked: number; ended: number }>;
  /** Calls `handler` for each task, which is acknowledged unless it throws. Resolves once the worker has stopped and all handlers have ended. */
  work(queue: string, handler: (task: Task) => unknown, options?: WorkOptions): Promise<void>;
  /**
   * Starts no further leases on this queue, or of one `group`, until `resume` or for `seconds`. Running tasks and publishes continue. It never
   * shortens another pause.
   */
  pause(queue: string, seconds?: Duration | null, options?: { group?: Id }): Promise<void>;
  /** Ends the pause of a queue, or that of one `group`. Resuming a queue leaves its paused groups paused. Both calls are safe to repeat. */
  resume(queue: string, options?: { group?: Id }): Promise<void>;
  /** Returns a task, or its record if it has finished in a queue with `keep`. Null if there is neither. */
  task(queue: string, cursor: string): Promise<TaskInfo | null>;
  /**
   * Waits until a task has succeeded, and returns its result, or null if it has none. The queue needs `keep`, and its worker `results`.
   * Rejects with `NoResult` as soon as there can be none. After `timeout`, it rejects with an error named `TimeoutError`, and the task continues.
   */
  result(queue: string, cursor: string, options?: { timeout?: Duration | null }): Promise<any>;
  /** Deletes a task, and cancels its handler within about two seconds. False if the task was already gone. */
  cancel(queue: string, cursor: string): Promise<boolean>;
  /**
   * Deletes the waiting tasks of a group, including those that wait for a retry, and returns their number. A running task continues, and
   * keeps its retries. Dead letters stay. The call waits up to 10 minutes, and is not retried after an unknown outcome, because the number
   * would then be too low.
   */
  cancelGroup(queue: string, group: Id): Promise<number>;
  /** Returns the `limit` groups with the most tasks, by default 20 and at most 100. With `group`, the list has exactly that one. */
  groups(queue: string, options?: { limit?: number | null; group?: Id; paused?: boolean | null }): Promise<Groups>;
  /** Creates or replaces a schedule, and returns it. Repeating the call changes nothing. */
  schedule(name: string, queue: string, cron: string, options?: ScheduleSettings): Promise<Schedule>;
  schedule(name: string, options: ScheduleOptions): Promise<Schedule>;
  /** Deletes a schedule. The tasks that it has added stay. False if it was already gone. */
  unschedule(name: string): Promise<boolean>;
  /** Deletes a channel with its history, on all relays if it is shared. False if it was already gone. */
  deleteChannel(channel: string): Promise<boolean>;
  /** Calls any JSON route, and returns the response's body. After an unknown outcome, only GET and PUT are retried. */
  request(method: string, path: string, body?: unknown): Promise<any>;
}

/** A request has failed. `status` is 0 if there was no response, and `code` is then `unreachable` or `no-response`. */
export class RelayError extends Error {
  constructor(message: string, status?: number, code?: string | null, retryAfter?: number);
  readonly status: number;
  readonly code: string | null;
  readonly retryAfter: number;
  /** Whether the same request can succeed later. */
  readonly isTemporary: boolean;
  /** Whether the request may have taken effect. */
  readonly isUncertain: boolean;
  /** With the code `group-full`, the group that is full. */
  readonly group: string | null;
  /** After a publish to a list, the channels that have failed. */
  readonly failed: Map<string, RelayError>;
  /** After `publishMany`, the receipt or the error of each message. */
  readonly results: (Receipt | Receipt[] | RelayError)[];
}

/**
 * - `stopped`: the stream was closed without an end, as by `closeStream`.
 * - `done`, `failed`: it already has this end.
 * - `unknown`: it is closed, and its end cannot be read.
 * - `expired`: it has lost messages of this writer.
 */
export type StreamClosedReason = 'stopped' | 'done' | 'failed' | 'unknown' | 'expired';

/** The stream accepts no more output. `stream` catches it after Stop, and throws it otherwise. */
export class StreamClosed extends Error {
  constructor(message?: string, options?: { reason?: StreamClosedReason; cause?: unknown });
  readonly reason: StreamClosedReason;
}

/** The task's state, `missing` if it has no record, or `omitted` if it has succeeded with a result that could not be stored. */
export type NoResultReason = 'dead' | 'cancelled' | 'replaced' | 'missing' | 'omitted';

/** `result` cannot return the result of a task. */
export class NoResult extends Error {
  constructor(message?: string, options?: { reason?: NoResultReason; task?: TaskInfo | null });
  readonly reason: NoResultReason;
  readonly task: TaskInfo | null;
}

/** The module `@opentelemetry/api`, version 1.1 or later. These types do not import it, because it is optional. */
export interface OpenTelemetryApi {
  trace: object;
  context: object;
  SpanKind: object;
}

/** Makes a span for each `publish` and each attempt at a task, in all clients of this process. */
export function instrument(api: OpenTelemetryApi): void;

/** A duration, or the text of a `Retry-After` header. It is clamped to 0 to 366 days. Anything else fails the attempt, with the queue's backoff. */
export type RetryDelay = Duration | null;

/** Throw it in a handler to fail the attempt. `delay` or `at` replaces the backoff, and `dead` makes the task a dead letter. */
export class Nack extends Error {
  constructor(error?: unknown, options?: { delay?: RetryDelay; at?: DueTime; dead?: boolean; cause?: unknown });
}

/**
 * Throw it in a handler to give the task back without using an attempt. It runs again after `delay`, or at the time `at`.
 *
 * `pause: true` also pauses the whole queue until then, and `pause: 'group'` only the task's group. If the server cannot pause that group,
 * the worker logs why, and only releases the task.
 *
 * A pause needs the right to manage the queue, and fails the attempt without `delay` or `at`.
 * Without that right, the task still waits, the worker stops, and `work` rejects with the status 403.
 */
export class Release extends Error {
  constructor(delay?: RetryDelay, options?: { at?: DueTime; pause?: boolean | 'group'; cause?: unknown });
  constructor(options?: { delay?: RetryDelay; at?: DueTime; pause?: boolean | 'group'; cause?: unknown });
}

/** The request is not from wrs, is too old, or is of another type than expected. */
export class SignatureError extends Error {}

export interface TokenOptions {
  /** The default is 300 seconds. */
  ttl?: Duration;
  /** With `receive` or `send`, these patterns are the user's only rights. */
  receive?: List;
  send?: List;
  /** What presence shows about the user. */
  info?: unknown;
  claims?: Record<string, unknown>;
}

/** wrs asks which rights `user` has on `channels`. `claims` are those of the user's verified token. */
export interface AuthorizeRequest {
  user: string;
  claims: Record<string, any>;
  channels: string[];
  /** The body of a response that grants `may`, by default both rights, on `channels`, and refuses all others. */
  grant(channels: List, may?: List<'receive' | 'send'>): { may: Record<string, string[]> };
}

/** The headers of `node:http` or of a `Request`, and the body as it arrived. */
export type SignedRequest = [secret: string, headers: Headers | Record<string, string | string[] | undefined>, body: string | Uint8Array];

/** Returns an id as one segment of a channel name, or as a group: `org:user` becomes `org!3Auser`. Throws if that is empty or too long. */
export function segment(id: Id): string;
/** The columns of a row of the outbox, the last as JSON text. Insert them in your transaction. */
export type OutboxRow = [channel: string, data: string, options: string];
/**
 * Returns a row that publishes a message, or throws if every server refuses it.
 * The arguments are those of `publish`, for one channel and without a `Blob`. A `delay` counts from the insert.
 */
export function outboxRow(channel: string, data: {} | null, options?: PublishOptions): OutboxRow;
/** Returns a row that cancels the tasks of a group, including those of earlier rows. */
export function outboxCancelGroup(queue: string, group: Id): OutboxRow;
/** Returns a row that rechecks the rights on a named channel, for one user or for all. */
export function outboxRecheck(channel: string, options?: { user?: Id | null }): OutboxRow;
/** Returns a JWT with HS256. */
export function signToken(secret: string, user: Id, options?: TokenOptions): string;
/** Throws `SignatureError` unless the request is signed with `secret`. */
export function verifySignature(...request: SignedRequest): void;
/** Verifies a request of a webhook in the JSON format, and returns its events. */
export function verifyWebhook(...request: SignedRequest): Event[];
/** Verifies a request of a work queue's webhook, and returns its task. */
export function verifyTask(...request: SignedRequest): Task;
/** Verifies a request for a user's rights. */
export function verifyAuthorize(...request: SignedRequest): AuthorizeRequest;
