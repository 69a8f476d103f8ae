// One task in any state, or its record once it has finished.

import { describe, hasStatus, path, request } from './api.js';
import { lacksToken, tokenForm } from './channel_token.js';
import { html, update } from './dom.js';
import { exact, timestamp } from './format.js';
import { poll } from './poll.js';
import { address } from './route.js';
import { canRead, channelTokens } from './session.js';
import { taskButtons } from './task_actions.js';
import { requestTasks } from './task_requests.js';
import { taskSearch } from './task_search.js';
import { failure, fromNow, hasFinished, retention, runningTime, stateBadge, taskResult } from './task_state.js';
import { card, code, definitions, heading, notice, userName, withId } from './widgets.js';

/** @import { Channel } from './channels.js' */
/** @import { Child } from './dom.js' */
/** @import { Task } from './task_requests.js' */

const TASK_ID = /^[A-Za-z\d]{8}-\d+$/;

/** @param {Task} task The facts that change with the clock. They are updated apart from the others, which stay selectable. */
function progress(task) {
  const { reason, attempts, due, deadline, startedAt } = task;
  return definitions({
    State: stateBadge(task),
    Reason: reason,
    Attempts: exact(attempts),
    Due: due !== undefined && fromNow(due),
    [hasFinished(task) ? 'Ran for' : 'Running for']: startedAt !== undefined && runningTime(task),
    'Lease ends': deadline !== undefined && fromNow(deadline),
  });
}

/** @param {Task} task */
function facts({ time, startedAt, finishedAt, due, worker, name, user, group, priority, traceparent }) {
  return definitions({
    Added: timestamp(time),
    'Due at': due !== undefined && timestamp(due),
    Started: startedAt !== undefined && timestamp(startedAt),
    Finished: finishedAt !== undefined && timestamp(finishedAt),
    Worker: worker && code(worker),
    Name: name && code(name),
    User: user && userName(user),
    Group: group && code(group),
    Priority: priority !== undefined && String(priority),
    'Trace id': traceparent && code(traceparent.split('-')[1]),
  });
}

/**
 * @param {string} title
 * @param {Child[]} children
 */
const textCard = (title, ...children) => card(title, html('div', { class: 'task-text' }, ...children));

/** @param {Task} task */
function resultCard(task) {
  if (task.result !== undefined) return textCard('Result', taskResult(task));
  return textCard('Result', task.resultOmitted ? 'The result was omitted, for example because it was too large or not JSON.' : 'The worker has sent no result.');
}

/** @param {Task} task */
function contents(task) {
  const lastFailure = failure(task);
  return [
    html('dl', { class: 'panel facts' }, ...facts(task)),
    task.state === 'succeeded' && resultCard(task),
    lastFailure.some(Boolean) && textCard('Last failure', ...lastFailure),
    textCard(task.type === 'binary' ? 'Data, as Base64' : 'Data', code(task.data)),
  ];
}

/** @type {import('./route.js').View} */
export function showTask(root, params, signal) {
  /** The queue's name, or its id if it has none. */
  let label = params.get('queue') ?? '';
  const id = params.get('id') ?? '';
  const status = notice();
  const [actions, summary, body] = [html('div'), html('dl', { class: 'panel facts', hidden: true }), html('div', { class: 'stack' })];
  const back = html('a', { class: 'back', href: address('channel', { id: label }) }, code(label));
  root.append(back, heading(withId('Task ', id), null, actions), status.element, summary, body);

  /** @param {Child} content Takes the place of the task. */
  function showInstead(content) {
    summary.hidden = true;
    update(actions);
    update(body, content);
  }

  /** @param {Child[]} reason */
  const showMissing = (...reason) => showInstead(card('Task not found', html('p', {}, ...reason), taskSearch(label)));

  /** @param {unknown} [error] Why a request was refused. */
  function askForToken(error) {
    showInstead(tokenForm(channelTokens.delete(label) ? describe(error) : '', (token) => {
      channelTokens.set(label, token);
      refresh();
    }));
  }

  /**
   * @param {Channel} channel
   * @param {AbortSignal} signal
   */
  async function load(channel, signal) {
    const token = channelTokens.get(label);
    /** @type {{ data: Task }} */
    const { data: task } = await requestTasks(path('channels', channel.id, 'tasks', id), { query: { finished: 'true', token }, signal });
    update(actions, !hasFinished(task) && taskButtons({ id: channel.id, label, token, onChange: refresh }, task));
    update(summary, ...progress(task));
    summary.hidden = false;
    update(body, ...contents(task));
  }

  /** Unset if the latest request for it has failed, so that a missing queue is not taken for a missing task. @type {Channel | undefined} */
  let channel;
  const refresh = poll(signal, async (signal) => {
    channel = undefined;
    channel = /** @type {Channel} */ ((await request(path('channels', label), { query: { token: channelTokens.get(label) }, signal })).data);
    label = channel.name ?? channel.id;
    if (!channel.queue) showInstead(textCard('Task not found', 'This address does not name a work queue.'));
    else if (!TASK_ID.test(id)) showMissing("That is not a task's id. Use the cursor from the receipt of its publish.");
    else if (!canRead(channel)) askForToken();
    else await load(channel, signal);
  }, (error) => {
    const isMissing = Boolean(channel) && hasStatus(error, 404);
    status.report(isMissing || lacksToken(label, error) ? null : error);
    summary.classList.toggle('outdated', Boolean(error));
    if (lacksToken(label, error)) askForToken(error);
    else if (channel && isMissing) showMissing('The task has finished and has no record, or it was never in this queue. ', retention(channel));
  });
}
