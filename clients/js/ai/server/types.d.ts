// Types of `wrs-client/ai/server`, the route for `wrs-client/ai`.
import type { UIMessage, UIMessageChunk } from 'ai';
import type { Relay, WorkOptions } from '../../backend/types.js';

type Awaitable<Value> = Value | PromiseLike<Value>;

/** A JSON value. It has further fields, which belong to the route. Store all of them. */
export interface SavedConversation<Message extends UIMessage = UIMessage> {
  messages: Message[];
  /** The stream of the running answer. */
  stream: string | null;
}

export interface ChatStore<Version = number> {
  /** Returns the latest saved value, or `null` if there is none. */
  load(user: string, id: string): Awaitable<{ version: Version; value: SavedConversation } | null>;
  /** Atomically stores `value` under a new version, if the row still has `version` or, for `null`, is absent. Returns whether it has. */
  save(user: string, id: string, value: SavedConversation, version: Version | null): Awaitable<boolean>;
}

export interface ChatTurn<Message extends UIMessage = UIMessage, Context extends object = object> {
  /** The saved conversation. It ends with a prompt, or with the answer to continue. */
  messages: Message[];
  /** Aborted when the turn is stopped or interrupted. */
  signal: AbortSignal;
  user: string;
  /** The conversation's id. */
  id: string;
  /** The extra fields that the page has posted. They are not validated. */
  body: Record<string, unknown>;
  /** What `beforeTurn` has returned, after a conversion to JSON and back. The route always sets it, by default to an empty object. */
  context?: Context;
}

export interface ChatTurnRequest<Message extends UIMessage = UIMessage> extends Pick<ChatTurn<Message>, 'user' | 'id' | 'body'> {
  /** The page's POST. Its body has been read. */
  request: Request;
  /** The conversation with the page's message, which is not saved yet. */
  messages: Message[];
  /** The user's messages among them that come from this request. There can be several, or none. */
  prompts: Message[];
}

export type ChatChunks = ReadableStream<UIMessageChunk> | AsyncIterable<UIMessageChunk>;

export interface ChatRouteOptions<Message extends UIMessage = UIMessage, Context extends object = object> {
  /** A client with the API token. */
  relay: Relay;
  store: ChatStore<any>;
  /** Returns the user of the page's wrs token, or `null` for a 401. */
  user(request: Request): Awaitable<string | null | undefined>;
  /** Returns the result of `streamText`, or a stream of UI message chunks. It is called at most once per turn. */
  run(turn: ChatTurn<Message, Context> & { context: Context }): Awaitable<{ toUIMessageStream(): ChatChunks } | ChatChunks>;
  /** Called before a page's request is saved. A `Response` refuses the turn. A JSON object is saved with the turn, and `run` gets it as `context`. */
  beforeTurn?(turn: ChatTurnRequest<Message>): Awaitable<Response | Context | void>;
  /** Returns a new id for an answer. The default is a random string. */
  generateMessageId?: () => string;
  /** Gets the work that continues after a response. Serverless hosts need it. */
  waitUntil?: (work: Promise<void>) => void;
  /** A work queue. Turns then run in the processes that call `work`. */
  queue?: string;
  /** Runs a turn again if its process dies, up to three times in all, unless an approval has started it. Tools must be safe to repeat. */
  retry?: boolean;
  /** A request that would take the conversation past this size gets 413. The default is 8 MiB. */
  maxBytes?: number;
  /** A larger chunk is saved, but not streamed, except for transient data of up to 1 MiB. Keep it below the server's message limit. The default is 60,000. */
  maxChunkBytes?: number;
  /** The namespaces of the answers and of the notifications. The defaults are `stream` and `conversations`. */
  namespaces?: { stream?: string; conversations?: string };
}

export interface ChatRoute {
  readonly GET: (request: Request) => Promise<Response>;
  readonly POST: (request: Request) => Promise<Response>;
  readonly DELETE: (request: Request) => Promise<Response>;
  /** Runs the turns of `queue`, by default 20 at once. Resolves once the worker has stopped and its turns have ended. */
  readonly work: (options?: WorkOptions) => Promise<void>;
}

/** Creates the handlers that load conversations, and start and stop their answers. Any number of processes can share a store. */
export function chatRoute<Message extends UIMessage = UIMessage, Context extends object = object>(options: ChatRouteOptions<Message, Context>): ChatRoute;

/** A store for tests and experiments. It belongs to one process, and never deletes anything. */
export function memoryStore(): ChatStore;
