// The entry point `wrs-client/ai/server`: the HTTP handlers and the worker. They keep no state, so any process can serve any request.
import { Nack } from '../../backend/worker.js';
import { Background } from './background.js';
import { Conversation } from './conversation.js';
import { Refusal } from './refusal.js';
import { checkId, readPost } from './request.js';
import { toSettings } from './settings.js';

export { memoryStore } from './memory-store.js';

/** @import { ChatRoute, ChatRouteOptions } from './types.js' */

const CONCURRENCY = 20;
// A tab can post the whole conversation, whose last answer may have taken it past `maxBytes`.
const REQUEST_SIZE_FACTOR = 2;

/** @param {ChatRouteOptions} options @returns {ChatRoute} */
export function chatRoute(options) {
  const settings = toSettings(options);

  /**
   * @param {(request: Request, open: (id: unknown, expectedUser?: string | null) => Conversation) => Promise<Response>} respond
   * @returns {(request: Request) => Promise<Response>}
   */
  const handler = (respond) => async (request) => {
    const background = new Background();
    try {
      const user = (await settings.user(request)) ?? null;
      if (user === null) throw new Refusal('no-user');
      if (typeof user !== 'string') throw new TypeError('user must return null or a string.');
      return await respond(request, (id, expectedUser) => {
        if (expectedUser && expectedUser !== user) throw new Refusal('other-user');
        return new Conversation(settings, background, user, checkId(id));
      });
    } catch (error) {
      if (error instanceof Refusal) return error.toResponse();
      throw error;
    } finally {
      // Hosts accept this call only during a request, so one promise covers the work that starts later too.
      settings.waitUntil(background.finished());
    }
  };

  return {
    GET: handler(async ({ url }, open) => {
      const { searchParams } = new URL(url);
      return Response.json(await open(searchParams.get('id')).load(searchParams.get('wrs-digest')), {
        headers: { 'Cache-Control': 'no-store' },
      });
    }),

    POST: handler(async (request, open) => {
      const post = await readPost(request, REQUEST_SIZE_FACTOR * settings.maxBytes);
      const started = await open(post.id, post.tab.user).start(post, request);
      return started instanceof Response ? started : Response.json(started);
    }),

    DELETE: handler(async ({ url }, open) => {
      const { searchParams } = new URL(url);
      await open(searchParams.get('id'), searchParams.get('wrs-user')).stop(searchParams.has('wrs-busy'));
      return new Response();
    }),

    async work({ concurrency = CONCURRENCY, ...workOptions } = {}) {
      if (!settings.queue) throw new TypeError('work needs the option queue of chatRoute.');
      const hasLimit = workOptions.timeLimit !== undefined || workOptions.stopTimeout !== undefined;
      await settings.relay.work(
        settings.queue,
        async (task) => {
          const { user, id, turn } = task.json() ?? {};
          if (![user, id, turn].every((field) => typeof field === 'string')) {
            throw new Nack('The task is not { user, id, turn }.', { dead: true });
          }
          const background = new Background();
          await new Conversation(settings, background, user, id)
            .run(turn, hasLimit ? task.cancelled : undefined)
            .finally(() => background.finished());
        },
        { ...workOptions, concurrency },
      );
    },
  };
}
