// The button that pauses or resumes a work queue.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { canRead, channelTokens } from './session.js';
import { withId } from './widgets.js';

const PAUSE = { route: 'pause', label: 'Pause', result: 'Paused', effect: 'Workers finish the tasks that they have, and get no new ones. The queue still accepts tasks.' };
const RESUME = { route: 'resume', label: 'Resume', result: 'Resumed', effect: 'Workers will get tasks again.' };

/** @param {() => void} onChange */
export function pauseButton(onChange) {
  const element = html('button', { type: 'button', class: 'small', hidden: true });
  return {
    element,
    /** @param {import('./channels.js').Channel} channel */
    show(channel) {
      const { route, label, result, effect } = channel.paused ? RESUME : PAUSE;
      const name = channel.name ?? channel.id;
      element.hidden = typeof channel.paused !== 'boolean' || !canRead(channel);
      element.classList.toggle('primary', Boolean(channel.paused));
      update(element, label);
      element.onclick = () => confirmChange({
        title: withId(`${label} `, name, '?'),
        content: [html('p', {}, effect)],
        action: label,
        isHarmless: true,
        async run() {
          // Pausing by name would create the queue again after it is deleted.
          await request(path('channels', channel.id, route), { method: 'POST', query: { token: channelTokens.get(name) } });
          onChange();
          return withId(`${result} `, name, '.');
        },
      });
    },
  };
}
