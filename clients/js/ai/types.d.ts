// Types of `wrs-client/ai`, a transport for `useChat` of the npm package `ai` 6 and 7.
import type { AbstractChat, ChatOnToolCallCallback, ChatTransport, UIMessage } from 'ai';
import type { Client } from '../store/types.js';

export interface ChatTransportOptions {
  /** The application's route. The default is `/api/chat`. */
  api?: string;
  /** Sends the requests to that route. Wrap the global `fetch` to add headers or credentials. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
  /**
   * Extra fields for every POST. A function is called for each one. The `body` of a call such as `sendMessage` overrides fields of the same name.
   * So do the fields of an answer that this tab continues, if another tab has run that answer while this one was open.
   */
  body?: object | PromiseLike<object> | (() => object | PromiseLike<object>);
  /** The request of `stop`, which must reach the route's handler `DELETE`. The defaults are the option `api` and `DELETE`. */
  stopRequest?: { api?: string; method?: string };
}

/** The members of the SDK's `Chat` that `sync` uses. */
export type SyncedChat<Message extends UIMessage = UIMessage> =
  Pick<AbstractChat<Message>, 'id' | 'status' | 'messages' | 'sendMessage' | 'resumeStream' | 'stop'>
  & Partial<Pick<AbstractChat<Message>, 'error' | 'clearError'>>;

export interface SyncOptions<Message extends UIMessage = UIMessage> {
  /** The channel on which the route announces changes. `chatRoute` names it by itself. */
  channel?: string;
  /**
   * Called for a saved tool call that waits for a page, and that this chat's `onToolCall` has not received, as after a reload.
   * The tool may already have run, or may be running in another tab.
   */
  onPendingToolCall?: ChatOnToolCallCallback<Message>;
}

export interface RelayChatTransport<Message extends UIMessage = UIMessage> extends ChatTransport<Message> {
  readonly resumeStreamIsReplay: true;
  /**
   * Shows the saved conversation and its running answer in `chat`, which must use this transport. It loads the conversation again after each
   * change, and clears it when the user changes. A string is short for `{ channel }`.
   * @returns A function that ends this.
   */
  sync(chat: SyncedChat<Message>, options?: string | SyncOptions<Message>): () => void;
  /** Ends the running answer in every tab. Rejects if the request fails. The SDK's own `stop` does not end the answer. */
  stop(chatId: string): Promise<void>;
}

/** Creates a transport that posts prompts to the application's route, and reads the answers from streams. It opens nothing until it is used. */
export function chatTransport<Message extends UIMessage = UIMessage>(client: Client, options?: ChatTransportOptions): RelayChatTransport<Message>;
