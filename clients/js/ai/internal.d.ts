// What the transport and `chatRoute` exchange in the field `wrs`, and what the route saves.
import type { UIMessage } from 'ai';

/** What a tab says about itself in a POST. */
export interface TabState {
  /** The user whose conversation the tab shows. */
  user?: string | null;
  /** The latest revision up to which the tab has shown everything. A chat without `sync` does not know it. */
  seen?: string;
  /** The messages that the chat has shown, and no longer holds. A request removes no others. */
  droppedIds?: string[];
  /** The fields of the body that are only defaults of a tab that has watched another tab's answer. */
  defaultFields?: string[];
  /** The posted messages before the last one that are prompts whose own requests have failed. */
  unsentIds?: string[];
  /** The stream of an answer that the SDK has stopped reading, and that this request replaces. */
  abandoned?: string;
}

/** What a GET returns beside the messages and the stream. */
export interface LoadDetails {
  user: string;
  /** The channel on which changes are announced. */
  channel: string;
  revision: string;
  /** Why the last turn has failed. */
  error: string | null;
  /** The prompts whose last turn has failed, and the answers of those turns. */
  failedIds: string[];
  /** Whether the running turn could not be checked. */
  isRelayDown: boolean;
  /** How many leading messages the response leaves out, because the tab has them from the load whose digest it has sent. */
  kept: number;
  /** Describes all the messages. The tab sends it with its next load, as the parameter `wrs-digest`. */
  digest: string;
}

export interface Post {
  id: string;
  /** The tab's last message. */
  message: UIMessage;
  /** The tab's copy of the answer before that message. It may be outdated, or have responses that the tab has not sent. */
  previousAnswer: UIMessage | undefined;
  /** The earlier prompts that the tab could not send. */
  unsent: UIMessage[];
  isRegeneration: boolean;
  messageId: unknown;
  tab: TabState;
  body: Record<string, unknown>;
}

export interface Turn {
  id: string;
  /** The first of the turns that retry each other. */
  firstId: string;
  attempt: number;
  body: Record<string, unknown>;
  /** The result of `beforeTurn`. A row of version 0.6 or earlier lacks this field and the next. */
  context?: object;
  /** The id of the answer, unless the turn continues a saved one. */
  messageId?: string;
  /** When the turn was created or, later, claimed, in Unix milliseconds. */
  since: number;
  isClaimed: boolean;
  /** Makes each claim unique, so that a writer whose save has thrown cannot take another's claim for its own. */
  claimId?: string;
  task?: { queue: string; cursor: string };
}

export interface Ending {
  isComplete: boolean;
  /** A turn that is incomplete without an error was stopped. */
  error: string | null;
  /** In a row, the turn's own prompt and answer. The application can add other messages. A row of version 0.7 or earlier lacks this. */
  messageIds?: string[];
}

export interface State {
  messages: UIMessage[];
  /** The stream of the running turn. */
  stream: string | null;
  turn: Turn | null;
  /** Changes when a turn starts, when a late writer adds its message, and at a Stop between turns. Unlike the store's version, it stays when a turn ends. */
  revision: string;
  ending: Ending | null;
  /** The turns that were ended without their writers, which may still complete them. `lastId` is the last message of a turn's input. */
  rebuilt: { stream: string; lastId: string | undefined }[];
  /** The prompts that edits have removed, so that a repeated request does not bring one back. */
  removedIds: string[];
  /** The messages of failed turns, and the prompts that could not be sent. For the last turn, `ending` counts instead. */
  failedIds: string[];
  /** The body of the turn that has ended last. A continuation inherits it. */
  lastBody: Record<string, unknown>;
  /** Only a row of version 0.5 has this. */
  isStopped?: boolean;
}
