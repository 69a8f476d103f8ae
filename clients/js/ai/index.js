// The entry point `wrs-client/ai`, a transport for the chats of the npm package `ai`. It uses only the types of that package.
import { Answer, interruption } from './answer.js';
import { Route } from './route.js';
import { ChatSync } from './sync.js';
import { hasSameProgress, isToolCall, mayHaveResponses, withResponses } from './tool-calls.js';
import { Unsent } from './unsent.js';

/** @import { Client } from '../store/types.js' */
/** @import { TabState } from './internal.js' */
/** @import { ChatTransportOptions, RelayChatTransport } from './types.js' */
/** @typedef {Parameters<RelayChatTransport['sendMessages']>[0]} SendRequest */

const SUPERSEDED = 'The conversation has continued without this request.';
const superseded = () => Object.assign(new Error(SUPERSEDED), { code: 'superseded' });

/** @param {Client} client @param {ChatTransportOptions} [options] @returns {RelayChatTransport} */
export function chatTransport(client, options = {}) {
  const route = new Route(options);
  /** @type {Set<ChatSync>} */
  const syncs = new Set();
  /** The prompts whose requests are in flight. @type {Set<{ chatId: string, request: Promise<unknown> }>} */
  const prompts = new Set();
  /** The calls of `stop` that have not settled. @type {Set<{ chatId: string }>} */
  const stops = new Set();
  const unsent = new Unsent();

  const syncsOf = (/** @type {string} */ chatId) => [...syncs].filter((sync) => sync.chatId === chatId);

  /** @param {string} chatId */
  function takeHandover(chatId) {
    return syncsOf(chatId)
      .map((sync) => sync.takeHandover())
      .find(Boolean);
  }

  /** An application's own route may replace the saved messages with an outdated response, so the tab checks first. @param {SendRequest} request */
  async function assertResponseIsCurrent({ chatId, messages, headers, abortSignal }) {
    const conversation = await route.load(chatId, { headers, signal: abortSignal });
    const saved = conversation.messages.at(-1);
    const copy = messages[messages.length - 1];
    if (route.checksRequests || hasSameProgress(withResponses(saved, copy) ?? saved, copy)) return;
    throw superseded();
  }

  /** @param {SendRequest} request */
  function repeatedPromptsOf({ messages }) {
    return messages.at(-1)?.role === 'user'
      ? unsent.promptsAmong(messages.slice(0, -1)).filter((prompt) => unsent.mayRepeat(prompt))
      : [];
  }

  /** @param {SendRequest} request @param {ChatSync | undefined} sync @returns {TabState} */
  function tabStateOf(request, sync) {
    const unsentIds = repeatedPromptsOf(request).map(({ id }) => id);
    return { ...(sync?.tabState ?? { user: client.user }), ...(unsentIds.length > 0 && { unsentIds }) };
  }

  /** `chatRoute` has the conversation, so it gets only the messages that it may lack. @param {SendRequest} request @param {ChatSync | undefined} sync */
  function changesOf(request, sync) {
    const { messages } = request;
    const answer = messages.at(-1)?.role === 'user' ? messages.findLast(({ role }) => role === 'assistant') : undefined;
    const hasResponses = answer && unsent.mayRepeat(answer) && mayHaveResponses(answer, sync?.loadedMessages ?? []);
    const responses = hasResponses ? [{ ...answer, parts: answer.parts.filter(isToolCall) }] : [];
    const droppedIds = sync?.droppedIds(messages);
    return {
      messages: [...responses, ...repeatedPromptsOf(request), ...messages.slice(-1)],
      wrs: { ...tabStateOf(request, sync), droppedIds },
    };
  }

  /** The POST ignores the SDK's abort signal, so that a prompt is not lost at an unmount. @param {SendRequest} request @param {ChatSync | undefined} sync */
  async function post(request, sync) {
    const { chatId, trigger, messageId, body, headers } = request;
    // A page's tool that ends during Stop must not start the next step.
    if (isResponse(request) && [...stops].some((stop) => stop.chatId === chatId)) throw superseded();
    const { messages, wrs } = route.checksRequests
      ? changesOf(request, sync)
      : { messages: request.messages, wrs: tabStateOf(request, sync) };
    if (isResponse(request) && !route.checksRequests) await assertResponseIsCurrent(request);
    const defaults = await (typeof options.body === 'function' ? options.body() : options.body);
    const isOthersAnswer = isResponse(request) && sync && !sync.owns(request.messages.at(-1));
    const defaultFields = isOthersAnswer
      ? Object.keys(defaults ?? {}).filter((name) => !Object.hasOwn(body ?? {}, name))
      : undefined;
    return route.start(
      { ...defaults, ...body, id: chatId, messages, trigger, messageId, wrs: { ...wrs, defaultFields } },
      headers,
    );
  }

  /** @param {SendRequest} request */
  async function start(request) {
    const { chatId, abortSignal, trigger, messageId } = request;
    const messages = [...request.messages];
    const last = messages.at(-1);
    if (last?.role === 'user' && trigger === 'submit-message' && !messageId) unsent.add(last);
    // Several chats can have the same id. A sync can also be replaced during the request.
    const chat = syncsOf(chatId).find((sync) => sync.chat.messages === request.messages)?.chat;
    const sender = () => syncsOf(chatId).find((sync) => (chat ? sync.chat === chat : sync.chat.status === 'submitted'));
    sender()?.onRequest(messages);
    const prompt = { chatId, request: post(request, sender()) };
    prompts.add(prompt);
    try {
      const { stream, revision } = await prompt.request;
      const answer = new Answer(client, stream);
      unsent.onSuccess(messages);
      if (abortSignal?.aborted) sender()?.onAbandon(answer);
      else sender()?.onAnswerStart({ answer, revision, isOwn: !isResponse({ ...request, messages }) });
      return answer;
    } catch (error) {
      const { status, code } = Object(error);
      // `chatRoute` names a lost race, so its other responses with 409 are refusals of the application.
      const hasLostRace = code === 'superseded' || (status === 409 && isResponse(request) && !route.checksRequests);
      if (hasLostRace) unsent.forget(messages.slice(-1));
      else unsent.onFailure(messages, status);
      sender()?.onRefusal(hasLostRace ? 'superseded' : code);
      for (const sync of syncsOf(chatId)) sync.reload();
      throw hasLostRace ? interruption(SUPERSEDED) : error;
    } finally {
      prompts.delete(prompt);
    }
  }

  /** @param {Parameters<RelayChatTransport['reconnectToStream']>[0] & { abortSignal?: AbortSignal }} request */
  async function findRunning({ chatId, headers, abortSignal }) {
    const conversation = await route.load(chatId, { headers, signal: abortSignal });
    if (!conversation.stream || abortSignal?.aborted) return null;
    const answer = new Answer(client, conversation.stream);
    for (const sync of syncsOf(chatId)) sync.onResume(answer, conversation);
    return answer;
  }

  /** @param {Answer} answer @param {Pick<SendRequest, 'chatId' | 'headers'> & { abortSignal?: AbortSignal }} request */
  function read(answer, { chatId, headers, abortSignal }) {
    abortSignal?.addEventListener('abort', () =>
      syncsOf(chatId)
        .filter((sync) => sync.reads(answer))
        .forEach((sync) => sync.onAbandon(answer)),
    );
    return answer.read(abortSignal, {
      onChunk: (chunk) => syncsOf(chatId).forEach((sync) => sync.onChunk(answer, chunk)),
      loadMessages: async (signal) =>
        (await route.load(chatId, { headers, signal }, syncsOf(chatId)[0]?.loadOptions)).messages,
      onEnd: (hasReachedEnd) => syncsOf(chatId).forEach((sync) => sync.onReadEnd(answer, hasReachedEnd)),
    });
  }

  return {
    resumeStreamIsReplay: true,

    async sendMessages(request) {
      return read(takeHandover(request.chatId) ?? (await start(request)), request);
    },

    async reconnectToStream(request) {
      const answer = takeHandover(request.chatId) ?? (await findRunning(request));
      return answer && read(answer, request);
    },

    sync(chat, syncOptions = {}) {
      const sync = new ChatSync(
        { client, route, unsent },
        chat,
        typeof syncOptions === 'string' ? { channel: syncOptions } : syncOptions,
      );
      syncs.add(sync);
      return () => {
        syncs.delete(sync);
        sync.close();
      };
    },

    async stop(chatId) {
      const user = syncsOf(chatId)[0]?.tabState.user ?? client.user;
      const stop = { chatId };
      stops.add(stop);
      try {
        // A Stop that overtook its prompt would find nothing to end.
        await Promise.allSettled(
          [...prompts].filter((prompt) => prompt.chatId === chatId).map(({ request }) => request),
        );
        const answers = syncsOf(chatId).flatMap((sync) => sync.runningAnswer ?? []);
        await route.stop(chatId, user, answers.length > 0);
        await Promise.all(syncsOf(chatId).map((sync) => sync.onStop(answers)));
      } finally {
        stops.delete(stop);
        for (const sync of syncsOf(chatId)) sync.reload();
      }
    },
  };
}

/** Whether the request continues an answer, as after a tool's result or an approval. @param {SendRequest} request */
function isResponse({ messages, trigger }) {
  return trigger === 'submit-message' && messages.at(-1)?.role === 'assistant';
}
