// The tasks of a work queue by state. An operator can add, run, cancel and retry them.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { NONE, date, duration, exact, truncated } from './format.js';
import { filters, liveList, searchInput } from './list.js';
import { pausedGroupCard } from './paused_groups.js';
import { exists, groupCard } from './queue_groups.js';
import { address, saveParams } from './route.js';
import { Table } from './table.js';
import { plural, stateButtons, taskButtons } from './task_actions.js';
import { findTasks } from './task_requests.js';
import { taskSearch } from './task_search.js';
import { failure, fromNow, retention, runningTime, stateBadge, taskResult } from './task_state.js';
import { badge, card, code, field, moment, notice, userName, withId } from './widgets.js';

/** @import { Task } from './task_requests.js' */
/** @typedef {keyof typeof STATES} State */

const PAGE_SIZE = 25;
/** The server orders leases by their end, so a hung task can be on any page. Most queues fit on one of this size. */
const LEASED_PAGE_SIZE = 250;
/** Longer tasks and results are truncated. */
const CHARACTERS_MAX = 300;
const STATES = {
  ready: { label: 'Ready', hint: 'These wait for a worker, in the order of their turns.' },
  delayed: { label: 'Delayed', hint: 'These wait for their due time or backoff.' },
  blocked: { label: 'Blocked', hint: 'These wait for earlier tasks of their group, or for its pause to end.' },
  leased: { label: 'Leased', hint: 'Workers have these now. Each page starts with the task that has run longest.' },
  dead: { label: 'Dead', hint: 'These have failed for good, and stay until you retry or discard them.' },
  finished: { label: 'Finished', hint: 'These have succeeded, or were cancelled or replaced. The newest is first.' },
};
/** The hints that differ in a queue with `ordered = false`. @type {Partial<Record<State, string>>} */
const UNORDERED_HINTS = {
  ready: 'These wait for a worker. Their groups take turns, and within a group the highest priority runs first.',
  blocked: "These wait for other tasks of their group, or for its pause to end. The group limit applies, and a group's replacing or scheduled tasks run one at a time.",
};

/** @param {Task} task */
function content(task) {
  const { type, data, user, name, priority } = task;
  const notes = [name && code(name), user && html('span', {}, 'from ', userName(user)), priority !== undefined && `priority ${priority}`, type === 'binary' && 'binary, as Base64'];
  return html('div', {}, code(truncated(data, CHARACTERS_MAX)), ...notes.map((note) => note && html('small', {}, note)), ...failure(task));
}

/** @type {Partial<Record<State, import('./table.js').Column<Task>[]>>} */
const DETAILS = {
  delayed: [{ title: 'Due', cell: ({ due }) => moment(due) }],
  blocked: [{ title: 'Due', cell: ({ due }) => moment(due) }],
  leased: [
    { title: 'Worker', cell: ({ worker }) => code(worker) },
    { title: 'Running for', cell: (task) => html('span', {}, runningTime(task), html('small', {}, `Lease ends ${fromNow(task.deadline)}`)) },
  ],
  dead: [{ title: 'Reason', cell: ({ reason = '' }) => badge(reason, 'bad') }],
  finished: [{ title: 'Finished', cell: (task) => html('span', {}, task.finishedAt ? date(task.finishedAt) : NONE, html('small', {}, stateBadge(task))) }],
};

/** @param {Task[]} tasks A lease without a start is from before the server recorded starts, and so is the oldest. */
const longestRunningFirst = (tasks) => tasks.sort((a, b) => (a.startedAt ?? 0) - (b.startedAt ?? 0));

/**
 * @param {AbortSignal} signal
 * @param {import('./channels.js').Channel} channel
 * @param {string | undefined} token The channel's token.
 * @param {URLSearchParams} params The view's parameters, of which `state` and `group` select the list.
 * @param {object} callbacks
 * @param {() => void} callbacks.onChange
 * @param {(error: unknown) => void} callbacks.onError
 */
export function taskCard(signal, channel, token, params, { onChange, onError }) {
  const { id } = channel;
  const label = channel.name ?? id;
  const isOrdered = channel.queue?.ordered !== false;
  const states = /** @type {State[]} */ (Object.keys(STATES));
  const counts = states.map((state) => html('span', { class: state === 'finished' ? 'kept' : 'count' }, NONE));
  const tabs = states.map((state, index) => html('button', { type: 'button', class: state, click: () => select(state) }, STATES[state].label, ' ', counts[index]));
  const body = html('div');
  const kept = html('span');
  const noGroup = notice('warn');
  let shown = new AbortController();
  let refresh = () => {};
  let hasTasks = false;
  /** A link to the tasks in one state leads past the charts and the groups. */
  let isLinked = params.has('state');

  const queue = { id, label, token, onChange() { refresh(); groups.refresh(); paused.refresh(); onChange(); } };
  const selectedGroup = () => params.get('group') || undefined;

  /** @param {string} cursor */
  const taskLink = (cursor) => html('a', { class: 'nowrap', href: address('task', { queue: label, id: cursor }) }, code(cursor));

  function add() {
    const data = html('textarea', { rows: '4', required: true, autofocus: true, spellcheck: 'false' });
    const [group, delay] = ['none', 'none, or such as 10m'].map((placeholder) => html('input', { type: 'text', placeholder, autocomplete: 'off' }));
    const priority = html('input', { type: 'number', min: '-100', max: '100', placeholder: '0' });
    const priorityField = html('div', {}, field('Priority', priority), html('small', {}, 'From -100 to 100. Higher runs first.', isOrdered && ' Only for tasks without a group.'));
    const at = html('input', { type: 'datetime-local', max: '9999-12-31T23:59' });
    const atField = html('div', {}, field('Due at', at), html('small', {}, "Instead of a delay, in your browser's time zone."));
    const replace = html('input', { type: 'checkbox', change: () => { group.required = replace.checked; } });
    const replaceField = html('div', {}, html('label', { class: 'check' }, replace, 'Replace a waiting task'),
      html('small', {}, isOrdered ? "Replaces the group's last task if that was added the same way and has not started." : "Replaces the group's task that was added the same way and has not started.",
        ' With a due time, it also replaces one that waits for a retry.'));
    /** A retry of the same task repeats its key, so a lost response adds no duplicate. @type {Map<string, { key: string, time: number }>} */
    const attempts = new Map();
    confirmChange({
      title: 'Add a task',
      content: [html('div', { class: 'stack' }, field('Data', data), field('Group', group), priorityField, field('Delay', delay), atField, replaceField)],
      action: 'Add',
      isHarmless: true,
      async run() {
        const query = {
          token, group: group.value.trim(), priority: Number(priority.value) || undefined,
          delay: delay.value.trim(), at: at.value && new Date(at.value).toISOString(), replace: replace.checked ? 'true' : undefined,
        };
        const task = JSON.stringify([data.value, query]);
        const first = attempts.get(task);
        const attempt = first ?? { key: crypto.getRandomValues(new Uint32Array(4)).join('-'), time: Date.now() };
        attempts.set(task, attempt);
        const resent = first && Math.max(0, Date.now() - first.time);
        /** @type {{ data: { cursor: string } }} */
        const receipt = await request(path('channels', id, 'messages'), { method: 'POST', query: { ...query, resent }, text: data.value, key: attempt.key });
        queue.onChange();
        return withId('Added task ', receipt.data.cursor, '.');
      },
    });
  }

  /**
   * @param {State} state
   * @param {boolean} keepsLayout Whether the controls stay where they are, because the operator may be about to select one.
   */
  function show(state, keepsLayout = false) {
    shown.abort();
    shown = new AbortController();
    for (const [index, tab] of tabs.entries()) tab.ariaPressed = String(states[index] === state);
    const isFinished = state === 'finished';
    const size = state === 'leased' ? LEASED_PAGE_SIZE : PAGE_SIZE;
    const group = selectedGroup();
    // Finding a group's records can take the server through millions of others.
    const isSearch = isFinished && group !== undefined;
    /** @type {Table<Task>} */
    const table = new Table(`${STATES[state].label} tasks`, ({ cursor }) => cursor, [
      { title: 'Task', kind: 'wide', cell: content },
      { title: 'Group', cell: ({ group }) => code(group) },
      { title: 'Added', cell: ({ time, cursor }) => html('span', {}, date(time), html('small', {}, taskLink(cursor))) },
      ...DETAILS[state] ?? [],
      { title: 'Attempts', kind: 'number', cell: ({ attempts }) => exact(attempts) },
      isFinished
        ? { title: 'Result', kind: 'wide', cell: (task) => taskResult(task, CHARACTERS_MAX) }
        : { title: 'Actions', kind: 'actions', cell: (task) => taskButtons(queue, { ...task, state }) },
    ]);
    const all = html('div', { class: 'buttons', hidden: !keepsLayout || !hasTasks }, ...isFinished ? [] : stateButtons(queue, state, selectedGroup));
    /** @type {string | undefined} */
    let next;
    const list = liveList(table, AbortSignal.any([signal, shown.signal]), {
      size,
      arrange: state === 'leased' ? longestRunningFirst : undefined,
      after: () => next,
      interval: isSearch ? Infinity : undefined,
      empty: () => `There are no ${plural(state, group)}.`,
      async load({ after }, signal) {
        const page = findTasks(id, state, { group, after, limit: size, token }, signal);
        const response = await page.catch((error) => {
          onError(error);
          throw error;
        });
        hasTasks = response.data.length > 0;
        all.hidden = !hasTasks;
        // The rows are there by the next frame.
        if (isLinked) window.requestAnimationFrame(reveal);
        isLinked = false;
        next = response.next ?? undefined;
        return { data: response.data, isCut: next !== undefined };
      },
    });
    refresh = list.refresh;
    const meaning = (!isOrdered && UNORDERED_HINTS[state]) || STATES[state].hint;
    const hint = html('p', { class: 'hint' }, meaning, ' ', isFinished && kept, isSearch && ' Select Finished to repeat this search.');
    // The browser would scroll if the page became too short.
    body.style.minHeight = keepsLayout ? `${Math.max(0, Math.min(body.offsetHeight, innerHeight - body.getBoundingClientRect().top))}px` : '';
    body.replaceChildren(noGroup.element, html('div', { class: `state-head ${state}` }, hint, all), list.element);
  }

  /** @param {State} state */
  function select(state) {
    params.set('state', state);
    saveParams(params);
    show(state);
  }

  /** While the card has the focus, the style sheet keeps it in place. */
  function reveal() {
    element.scrollIntoView();
    if (!element.contains(document.activeElement)) element.focus({ preventScroll: true });
  }

  const selectedState = () => states.find((state) => state === params.get('state')) ?? 'ready';

  /** @param {Partial<Record<import('./task_requests.js').State, number | null>>} source The queue, or the selected group. */
  function fillTiles(source = {}) {
    for (const [index, state] of states.entries()) {
      if (state === 'finished') continue;
      update(counts[index], exact(source[state]));
      tabs[index].classList.toggle('any', Boolean(source[state]));
    }
  }

  let latest = channel;
  const showPaused = () => paused.show(selectedGroup() ? 0 : latest.pausedGroups ?? 0);
  function onFilter() {
    fillTiles(selectedGroup() ? {} : latest);
    noGroup.show('');
    show(selectedState(), true);
    showPaused();
    groups.refresh();
  }

  const groupInput = searchInput('group', 'Exact name', '[\\w\\-.@\\|=+~!:]+');
  const form = filters(params, signal, onFilter, { 'Only this group': groupInput });
  /** @param {string} group */
  function selectGroup(group) {
    groupInput.value = group;
    form.requestSubmit();
  }
  const groups = groupCard(signal, queue, {
    selected: selectedGroup,
    select: selectGroup,
    onCounts(group) {
      if (selectedGroup()) fillTiles(group);
      noGroup.show(group && !exists(group) ? "No such group has unfinished tasks or is paused. The filter needs a group's whole name." : '');
    },
  });
  const paused = pausedGroupCard(signal, queue, params, selectGroup);
  show(selectedState());
  const tools = html('div', { class: 'tools' }, html('button', { type: 'button', class: 'small', click: add }, 'Add a task'));
  const element = card('Tasks', tools, html('div', { class: 'states', role: 'group', 'aria-label': 'State' }, ...tabs),
    html('div', { class: 'task-filters' }, form, taskSearch(label)), body);
  element.classList.add('tasks');
  element.tabIndex = -1;
  return {
    cards: [groups.element, paused.element, element],
    /** @param {import('./channels.js').Channel} channel */
    showCounts(channel) {
      update(kept, retention(channel));
      // The server does not count the records of a queue.
      update(counts[states.indexOf('finished')], channel.queue?.keep ? `last ${duration(channel.queue.keep)}` : 'not kept');
      latest = channel;
      showPaused();
      if (!selectedGroup()) fillTiles(channel);
    },
  };
}
