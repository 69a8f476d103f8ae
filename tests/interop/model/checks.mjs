// The invariants. Each check yields violations as `{ rule, detail }`.
//
// A safety check holds at any time. A liveness check must come to hold once the faults have ended.

import { isDeepStrictEqual } from 'node:util';
import { splitCursor } from './ledger.mjs';
import { outputOf } from './node_backend.mjs';

const describe = (evidence) => JSON.stringify(evidence).replace(/x{20,}/g, (padding) => `(${padding.length} x)`);
const violation = (rule, detail, evidence) => ({ rule, detail: evidence === undefined ? detail : `${detail} ${describe(evidence)}` });
const isShort = (channel) => channel.includes('-short:');
const viewsOf = ({ page }, kind) => [...page?.views ?? []].filter(([, observed]) => observed.kind === kind);

/** Whether the ledger has everything that the channel has ever stored. */
// Permitted by docs/history.md#detect-missed-messages: a history that evicts messages or is reset has gaps.
const isComplete = ({ ledger }, channel) => !ledger.hasLostData && !isShort(channel);

/** A message is stored once, or fails as uncertain. A history that was lost may store it again, because that has lost the first copy too. */
function* checkPublishes(record) {
  const { ledger, publishes } = record;
  for (const { channel, data, key, user, result } of publishes) {
    const copies = ledger.messages(channel).filter((message) => message.data === data);
    const cursors = new Set(copies.map(({ cursor }) => cursor));
    if (result?.cursor) cursors.add(result.cursor);
    // Permitted by docs/durability.md#what-survives-a-restart: a lost history has lost the first copy and its key, so a retry is stored again.
    const epochs = new Set([...cursors].map((cursor) => splitCursor(cursor).epoch));
    if (epochs.size < cursors.size) yield violation('stored-once', `${data} is stored more than once.`, [...cursors]);
    if (user !== null && copies.some((message) => Number(message.user.slice('user'.length)) > user)) {
      yield violation('same-user', `${data} of user${user} is stored as a later user's.`, copies);
    }
    if (!result) continue;
    if (result.error) {
      const mayOtherHaveStored = key && publishes.some((other) => other.key === key && (!other.result?.error || other.result.error.isUncertain));
      // Permitted by docs/packages.md#errors-and-retries: after an uncertain error, the message may have been stored.
      if (!result.error.isUncertain && copies.length && !mayOtherHaveStored) yield violation('certain-failure', `${data} is stored, but has failed with`, result.error);
      // Permitted by docs/views.md#login-and-logout: a change of the user rejects queued messages.
      const isOfEarlierUser = result.error.status === 401 && user !== null && user < record.page.user;
      if (result.error.status >= 400 && result.error.status < 500 && !result.error.isUncertain && !isOfEarlierUser) {
        yield violation('not-refused', `${data} is valid, but was refused with`, result.error);
      }
      continue;
    }
    const stored = result.cursor ? ledger.at(channel, result.cursor) : copies[0];
    if (stored ? stored.data !== data : isComplete(record, channel)) yield violation('receipt', `The receipt ${result.cursor} of ${data} is for`, stored ?? null);
  }
}

/** Pages and Node.js store the messages for one channel in the order of the calls. */
function* checkPublishOrder({ publishes, ledger }) {
  const last = new Map();
  for (const { by, channel, data, key, user, result } of publishes) {
    // Permitted by docs/errors.md#error-codes: an unconfirmed message may be stored after later ones.
    if (!['page', 'join', 'node'].includes(by) || key || !result || result.error) continue;
    const cursor = result.cursor ?? (!ledger.hasLostData && ledger.messages(channel).find((message) => message.data === data)?.cursor);
    if (!cursor) continue;
    const { epoch, number } = splitCursor(cursor);
    const sequence = `${by} ${user} ${channel} ${epoch}`;
    if (number <= last.get(sequence)) yield violation('publish-order', `${data} is stored at ${cursor}, before an earlier message.`);
    last.set(sequence, number);
  }
}

/** A subscriber gets each message after its start once and in order, or a gap. A gap has a cause. */
function* checkDeliveries(record, name, { channel, since }, { events, openedAt }) {
  const { ledger, publishes } = record;
  const highest = new Map();
  let previous = null;
  let gaps = [];
  for (const event of events) {
    if (event.isGap) {
      if (isComplete(record, channel)) yield violation('false-gap', `${name} has a gap, but ${channel} has lost nothing.`, events);
      gaps.push(event.lost);
      continue;
    }
    const { epoch, number } = splitCursor(event.cursor);
    const stored = ledger.at(channel, event.cursor);
    if (stored ? stored.data !== event.data : isComplete(record, channel)) yield violation('delivered-as-stored', `${name} has got another message than the stored one.`, [event, stored]);
    if (number <= highest.get(epoch)) yield violation('delivered-once', `${name} has got ${event.cursor} again or out of order.`, events);
    highest.set(epoch, number);
    // Permitted by docs/history.md#detect-missed-messages: a reset does not count the missed messages.
    if (previous && !gaps.includes(null)) {
      const reported = gaps.reduce((sum, lost) => sum + lost, 0);
      if (epoch !== previous.epoch || number - previous.number - 1 !== reported) {
        yield violation('delivered-or-gap', `The gaps of ${name} do not match what it has missed before ${event.cursor}.`, events);
      }
    }
    if (!previous && !gaps.length) {
      const isAfterStart = ({ tick }) => (since === 'all' && isComplete(record, channel)) || (openedAt !== null && tick > openedAt);
      // Permitted by docs/publish.md#retry-safely: a call that repeats a key gets the receipt of the first one.
      const isRepeat = ({ key, tick }) => key && publishes.some((other) => other.key === key && other.tick < tick);
      const missed = publishes.filter((publish) => !isRepeat(publish)).find((publish) => {
        const receipt = publish.channel === channel && publish.result?.cursor && splitCursor(publish.result.cursor);
        return receipt && receipt.epoch === epoch && receipt.number < number && isAfterStart(publish);
      });
      if (missed) yield violation('delivered-or-gap', `${name} has missed ${missed.data} at its start.`, events);
    }
    previous = { epoch, number };
    gaps = [];
  }
}

function* checkSubscribers(record) {
  if (record.joined) yield* checkDeliveries(record, 'join', { channel: record.names.room, since: 'all' }, { events: record.joined.events, openedAt: null });
  for (const [id, observed] of viewsOf(record, 'channel')) {
    for (const session of observed.sessions) yield* checkDeliveries(record, id, observed, session);
    const leaked = observed.owner === undefined ? [] : observed.sessions.slice(1).flatMap(({ events }) => events);
    if (leaked.length) yield violation('same-user', `${id} has received the inbox of an earlier user.`, leaked);
  }
}

/** After healing, a view has reached the end of its history, and its snapshot shows what its callbacks have reported. */
function* checkViewsCaughtUp(record) {
  const { ledger, joined, names, page } = record;
  const hasLast = (events, channel) => events.at(-1)?.cursor === ledger.latest(channel).messages.at(-1).cursor;
  if (joined && !hasLast(joined.events, names.room)) yield violation('caught-up', 'join lacks the last message.', joined.events);
  for (const [id, { channel, keep, owner, session: { events }, view }] of viewsOf(record, 'channel')) {
    const { messages, gaps, hasGap } = view.get();
    const shown = messages.map(({ cursor }) => cursor);
    if (owner !== undefined && owner !== page.user) {
      if (shown.length) yield violation('same-user', `${id} still shows the inbox of an earlier user.`, shown);
      continue;
    }
    if (!hasLast(events, channel)) yield violation('caught-up', `${id} lacks the last message.`, { events, status: view.get().status });
    const sinceGap = events.slice(events.findLastIndex(({ isGap }) => isGap) + 1).map(({ cursor }) => cursor).slice(-keep);
    // Permitted by docs/views.md#messages: a view without `since` also shows messages that it has copied from another one.
    if (shown.length > keep || !isDeepStrictEqual(shown.slice(-sinceGap.length), sinceGap)) yield violation('snapshot', `${id} shows other messages than it has got.`, { shown, events });
    if (gaps !== events.filter(({ isGap }) => isGap).length || hasGap !== gaps > 0) yield violation('snapshot', `${id} counts ${gaps} gaps.`, events);
  }
}

/** The complete output of the block with this name, if it writes to `channel`. The runs of a job are named after it. */
function outputOfRun({ writes, jobs }, channel, run) {
  const source = writes.find((write) => write.run === run) ?? jobs.find(({ id }) => run?.startsWith(`${id}-`));
  return source?.channel === channel ? outputOf(run, source.parts) : null;
}

/** `done` shows exactly one writer's text and events. Until then, a view shows the start of one writer's output, or says that it is incomplete. */
function* checkStreamViews(record) {
  const { stoppedStreams } = record;
  for (const [id, { channel, snapshots }] of viewsOf(record, 'stream')) {
    for (const [index, snapshot] of snapshots.entries()) {
      const { status, text, events = [], result, attempt } = snapshot;
      // Permitted by docs/views.md#login-and-logout: a change of the user clears all views.
      const previous = record.page.user === 0 && snapshots[index - 1];
      if (previous && !(text.startsWith(previous.text) && events.length >= previous.events.length) && attempt <= previous.attempt) {
        yield violation('attempt-rises', `${id} has replaced its output within one attempt.`, [previous, snapshot]);
      }
      // Permitted by docs/streams.md#read-a-stream: a part of the output is missing if the history has lost it.
      const mayLackPart = ['incomplete', 'failed'].includes(status) && !isComplete(record, channel);
      if (status === 'incomplete' && !mayLackPart) yield violation('false-gap', `${id} is incomplete, but ${channel} has lost nothing.`, snapshot);
      if (status === 'done') {
        if (!isDeepStrictEqual({ text, events }, outputOfRun(record, channel, result))) yield violation('done-is-whole', `${id} is done with`, snapshot);
      } else if (!mayLackPart && (text || events.length)) {
        const whole = outputOfRun(record, channel, text ? text.split('.')[0] : events[0].data.run);
        const isStart = whole?.text.startsWith(text) && isDeepStrictEqual(events, whole.events.slice(0, events.length));
        if (!isStart) yield violation('one-writer', `${id} shows something that no writer has written.`, snapshot);
      }
      if (status === 'stopped' && !stoppedStreams.has(channel)) yield violation('stopped-by-user', `${id} is stopped, but nobody has stopped it.`, snapshot);
    }
  }
}

/** The last message of a closed stream, if a writer has ended it. */
function endOf({ ledger }, channel) {
  const { messages, isClosed } = ledger.latest(channel);
  const last = isClosed && messages.length ? JSON.parse(messages.at(-1).data) : {};
  return last.end ? last : null;
}

/** A view of a closed stream reaches its end. It is incomplete only if the history has lost messages. */
function* checkStreamsEnded(record) {
  for (const [id, { channel, view }] of viewsOf(record, 'stream')) {
    if (!record.ledger.latest(channel).isClosed) continue;
    const end = endOf(record, channel);
    const snapshot = view.get();
    const isExact = snapshot.status === (end?.end ?? 'stopped') && (end?.end !== 'done' || snapshot.result === end.result);
    // Permitted by docs/shared.md#after-a-failure: a lost stream is open again, so a view may have ended in the earlier history.
    const alternatives = record.ledger.hasLostData ? ['done', 'failed', 'stopped', 'incomplete'] : ['incomplete'];
    if (!isExact && (isComplete(record, channel) || !alternatives.includes(snapshot.status))) yield violation('stream-ends', `${id} does not show the end.`, { end, snapshot });
  }
}

/** A block that is not a job returns normally only if the stream has its output, or if a user has stopped it. */
function* checkWriters(record) {
  for (const { channel, run, fails, lastAttempt, line, result } of record.writes) {
    // Permitted by docs/streams.md#if-the-writer-dies: a killed writer cannot end its stream.
    if (!result || line.isKilled) continue;
    const { error, hasReturned } = result;
    // Permitted by docs/streams.md#write-a-stream: a block raises if a message fails, or if its stream has ended.
    if (error && !['PlannedFailure', 'RelayError', 'StreamClosed'].includes(error.name)) yield violation('writer-error', `${run} has raised`, error);
    // Permitted by docs/streams.md#stop-a-stream: Stop interrupts a block, which then ends normally.
    if (error || record.stoppedStreams.has(channel)) continue;
    if (fails || !hasReturned) yield violation('block-runs', `The call of ${run} has returned although its block has not, and nobody has stopped it.`);
    // Permitted by docs/streams.md#if-the-stream-has-already-ended: a job runs without output.
    else if (lastAttempt === undefined && !record.ledger.hasLostData && endOf(record, channel)?.result !== run) yield violation('answer-kept', `${run} has returned, but the stream ends with`, endOf(record, channel));
  }
}

/** A job is added once, and is acknowledged only if its block has returned or a user has stopped it. */
function* checkJobs(record) {
  const { jobs, jobRuns, stoppedStreams, isQueueDrained, workerErrors, ledger } = record;
  for (const { worker, error } of workerErrors) yield violation('worker-error', `${worker} has ended with`, error);
  for (const { id, channel, result } of jobs) {
    const runs = jobRuns.filter(({ job }) => job === id);
    const tasks = new Set(runs.map(({ cursor }) => cursor));
    if (result?.cursor) tasks.add(result.cursor);
    if (tasks.size > 1) yield violation('stored-once', `${id} was added more than once.`, [...tasks]);
    if (tasks.size && result?.error && !result.error.isUncertain) yield violation('certain-failure', `${id} was added, but has failed with`, result.error);
    // Permitted by docs/streams.md#write-from-a-task: the task of a stopped stream is acknowledged.
    if (!isQueueDrained || !tasks.size || stoppedStreams.has(channel)) continue;
    if (!runs.some(({ hasReturned }) => hasReturned)) yield violation('job-runs', `${id} has left the queue, but no block has returned.`, runs);
    // Permitted by docs/closing.md#close-a-stream: a history that is lost is open again.
    if (!ledger.hasLostData && !ledger.latest(channel).isClosed) yield violation('job-ends-stream', `${id} has left the queue, but its stream is open.`, runs);
  }
}

/** A worker holds no more leases than it has slots. It takes an ack for done only after its result, and otherwise sends it again or warns. */
function* checkWorkers({ workers, warnings }) {
  for (const { worker, concurrency, line, hasEnded } of workers) {
    const held = line.audit.mostHeld();
    if (held > concurrency) yield violation('leases-fit-slots', `${worker} has held ${held} leases with ${concurrency} slots.`);
    if (!hasEnded || line.isKilled) continue;
    // Permitted by docs/queues.md#guarantees: a task whose ack fails runs again when its lease expires.
    const dropped = line.audit.unconfirmed().filter((cursor) => !warnings.some((warning) => warning.includes(`Cannot ack task ${cursor}:`)));
    if (dropped.length) yield violation('ack-confirmed', `${worker} has seen no result for the acks of`, dropped);
  }
}

/** A live view ends with the rows of the database. */
function* checkLiveData(record) {
  for (const [id, { table, view }] of viewsOf(record, 'live')) {
    const { data, isStale, error } = view.get();
    if (isStale || error || !isDeepStrictEqual(data, table.rows())) yield violation('live-converges', `${id} differs from the database.`, { data, isStale, error, rows: table.rows() });
  }
}

const runAll = (checks) => (record) => checks.flatMap((check) => [...check(record)]);

export const checkSafety = runAll([checkPublishes, checkPublishOrder, checkSubscribers, checkStreamViews, checkWriters, checkJobs, checkWorkers]);
export const checkLiveness = runAll([checkViewsCaughtUp, checkStreamsEnded, checkLiveData]);
