// Asks wrs whether a turn in another process is alive and what it has written, and ends a turn's stream.
import { sleep } from '../../backend/clock.js';
import { channelPath, warn } from '../../backend/http.js';
import { Draft } from './message.js';
import { COMPLETE, STOPPED, failure } from './state.js';

/** @import { UIMessage } from 'ai' */
/** @import { Relay } from '../../backend/types.js' */
/** @import { Ending, Turn } from '../internal.js' */

// A writer publishes at least every 10 seconds, even while a tool runs.
export const SILENCE_MS_MAX = 30_000;
// A node can lag behind the one that has closed the stream.
const READS_MAX = 5;
const READ_PAUSE_MS = 200;
// Long enough for a slow tab to finish reading. A later one loads the saved answer.
const ENDED_STREAM_TIMEOUT = '5m';

/** @param {any} error */
function nullIfMissing(error) {
  // A proxy's 404 says nothing about the turn, even if it has a code of its own.
  if (error.code === 'no-channel' || error.code === 'no-task') return null;
  throw error;
}

/** @param {Relay} relay @param {string} stream @param {Turn} turn @returns {Promise<'alive' | 'dead' | 'closed'>} */
export async function healthOf(relay, stream, { isClaimed, task, since }) {
  // The time is taken first, so that a slow response does not count as silence.
  const oldestAlive = Date.now() - SILENCE_MS_MAX;
  if (isClaimed) {
    const tail = await relay
      .request('GET', `${channelPath(stream, 'messages')}?order=newest&limit=1`)
      .catch(nullIfMissing);
    if (tail?.closed) return 'closed';
    return Math.max(since, tail?.data[0]?.time ?? 0) < oldestAlive ? 'dead' : 'alive';
  }
  if (!task) return since < oldestAlive ? 'dead' : 'alive';
  const found = await relay.request('GET', channelPath(task.queue, 'tasks', task.cursor)).catch(nullIfMissing);
  return !found || found.data.state === 'dead' ? 'dead' : 'alive';
}

/** @param {Relay} relay @param {string} stream @param {Ending} ending */
export function closeAs(relay, stream, { error }) {
  return relay.closeStream(stream, error === null ? {} : { error }).catch(nullIfMissing);
}

/** Call it only once the saved conversation no longer names the stream, which may be the only copy of an answer. @param {Relay} relay @param {string} stream */
export function expireSoon(relay, stream) {
  // On relays, a channel cannot have settings of its own.
  return relay
    .request('PATCH', channelPath(stream), { timeout: ENDED_STREAM_TIMEOUT })
    .catch((error) => error.code === 'shared-channel' || nullIfMissing(error));
}

/** @param {Relay} relay @param {string} stream */
async function readClosed(relay, stream) {
  for (let reads = 0; reads < READS_MAX; reads++) {
    const history = await relay.history(stream).catch(nullIfMissing);
    if (!history || history.isClosed) return history?.map((event) => event.json()) ?? [];
    await sleep(READ_PAUSE_MS / 1000);
  }
  throw new Error(`The stream ${stream} is still open.`);
}

/** Returns the answer in a closed stream, and how it has ended. @param {Relay} relay @param {string} stream @param {UIMessage[]} input */
export async function rebuild(relay, stream, input) {
  const messages = await readClosed(relay, stream);
  // The stream in a row of version 0.5 can have several attempts.
  const lastWriter = messages.findLast(({ writer }) => writer)?.writer;
  const written = messages.filter(({ writer }) => writer && writer === lastWriter);
  const usable = written.filter(({ index }, position) => index === position);
  const isWhole = usable.length === written.length;
  if (!isWhole) warn(`The history of ${stream} lacks a part of the answer. Increase its size.`);
  const draft = new Draft(input);
  for (const chunk of usable.flatMap(({ events = [] }) => events)) draft.add(chunk);
  const answer = await draft.toMessage();
  const { end, error } = messages.at(-1) ?? {};
  if (end === 'failed') return { answer, ending: failure(typeof error === 'string' ? error : undefined) };
  return { answer, ending: end === 'done' && isWhole ? COMPLETE : STOPPED };
}
