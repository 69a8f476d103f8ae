// Checks the options of `chatRoute`, and adds their defaults.
import { randomId } from '../../backend/random-id.js';

/** @import { ChatRouteOptions, ChatTurn } from './types.js' */
/** @typedef {ReturnType<typeof toSettings>} Settings */

const CONVERSATION_BYTES = 8 * 1024 * 1024;
// A chunk of this size fits a server that limits messages to 64 KiB, and leaves room in the stream's history.
const CHUNK_BYTES = 60_000;

/** @param {Omit<ChatRouteOptions, 'run'> & { run(turn: ChatTurn): ReturnType<ChatRouteOptions['run']> }} options */
export function toSettings(options) {
  const {
    relay,
    store,
    user,
    run,
    beforeTurn,
    generateMessageId = () => randomId(16),
    waitUntil = () => {},
    queue,
    retry = false,
    maxBytes = CONVERSATION_BYTES,
    maxChunkBytes = CHUNK_BYTES,
    namespaces,
    ...rest
  } = options;
  const [unknown] = Object.keys(rest);
  if (unknown) throw new TypeError(`chatRoute has no option ${unknown}.`);
  const functions = {
    'relay.stream': relay?.stream,
    'store.load': store?.load,
    'store.save': store?.save,
    user,
    run,
    generateMessageId,
    waitUntil,
    ...(beforeTurn !== undefined && { beforeTurn }),
  };
  for (const [name, value] of Object.entries(functions)) {
    if (typeof value !== 'function') throw new TypeError(`chatRoute needs ${name} to be a function.`);
  }
  if (!(maxBytes > 0 && maxChunkBytes > 0)) {
    throw new RangeError('maxBytes and maxChunkBytes must be positive numbers.');
  }
  const { stream = 'stream', conversations = 'conversations' } = namespaces ?? {};
  return {
    relay,
    store,
    user,
    run,
    beforeTurn,
    generateMessageId,
    waitUntil,
    queue,
    retry,
    maxBytes,
    maxChunkBytes,
    namespaces: { stream, conversations },
  };
}
