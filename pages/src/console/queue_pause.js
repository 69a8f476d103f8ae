// The buttons that pause or resume a work queue or one of its groups.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { timestamp } from './format.js';
import { canRead, channelTokens } from './session.js';
import { field, rowButton, withId } from './widgets.js';

/** @import { Queue } from './task_actions.js' */
/** @typedef {{ group?: string, paused?: boolean, pausedUntil?: number | null }} PauseState */

const PAUSE = {
  route: 'pause',
  label: 'Pause',
  result: 'Paused',
  ofQueue: 'Workers finish the tasks that they have, and get no new ones. The queue still accepts tasks.',
  ofGroup: "Workers finish the group's tasks that they have, and get no new ones. The group still accepts tasks, and other groups continue.",
};
const RESUME = {
  route: 'resume',
  label: 'Resume',
  result: 'Resumed',
  ofQueue: 'Workers will get tasks again. Groups that are paused stay paused.',
  ofGroup: "Workers will get the group's tasks again, unless the whole queue is paused.",
};

/** @param {PauseState} state The stored pause. It can be longer than the requested one, which never shortens another. */
function pauseEnd({ paused, pausedUntil }) {
  if (!paused) return '';
  return pausedUntil ? ` until ${timestamp(pausedUntil)}` : ' until you resume it';
}

/**
 * @param {Queue} queue
 * @param {typeof PAUSE} change
 * @param {string} [group]
 */
function askToChange({ id, label: name, token, onChange }, { route, label, result, ofQueue, ofGroup }, group) {
  const length = html('input', { type: 'text', placeholder: 'until you resume it, or such as 30m', autocomplete: 'off' });
  const kind = group ? 'group ' : '';
  confirmChange({
    title: withId(`${label} ${kind}`, group ?? name, '?'),
    content: [html('p', {}, group ? ofGroup : ofQueue), route === 'pause' && field('Duration', length)],
    action: label,
    isHarmless: true,
    async run() {
      const body = length.value.trim() ? { for: length.value.trim() } : undefined;
      // Pausing by name would create the queue again after it is deleted.
      /** @type {{ data?: PauseState | null }} */
      const { data } = await request(path('channels', id, route), { method: 'POST', query: { token, group }, body });
      onChange();
      return withId(`${result} ${kind}`, group ?? name, `${pauseEnd(data ?? {})}.`);
    },
  });
}

/**
 * @param {Queue} queue
 * @param {import('./task_requests.js').Group} group
 */
export function pauseGroupButton(queue, { group, paused }) {
  const change = paused ? RESUME : PAUSE;
  return rowButton(change.label, `group ${group}`, () => askToChange(queue, change, group));
}

/** @param {() => void} onChange */
export function pauseButton(onChange) {
  const element = html('button', { type: 'button', class: 'small', hidden: true });
  return {
    element,
    /** @param {import('./channels.js').Channel} channel */
    show(channel) {
      const change = channel.paused ? RESUME : PAUSE;
      const label = channel.name ?? channel.id;
      element.hidden = typeof channel.paused !== 'boolean' || !canRead(channel);
      element.classList.toggle('primary', Boolean(channel.paused));
      update(element, change.label);
      element.onclick = () => askToChange({ id: channel.id, label, token: channelTokens.get(label), onChange }, change);
    },
  };
}
