// The button that pauses or resumes a work queue.

import { path, request } from './api.js';
import { confirmChange } from './dialog.js';
import { html, update } from './dom.js';
import { duration } from './format.js';
import { canRead, channelTokens } from './session.js';
import { field, withId } from './widgets.js';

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
      element.onclick = () => {
        const length = html('input', { type: 'text', placeholder: 'until you resume it, or such as 30m', autocomplete: 'off' });
        confirmChange({
          title: withId(`${label} `, name, '?'),
          content: [html('p', {}, effect), !channel.paused && field('Duration', length)],
          action: label,
          isHarmless: true,
          async run() {
            const [query, body] = [{ token: channelTokens.get(name) }, length.value.trim() ? { for: length.value.trim() } : undefined];
            // Pausing by name would create the queue again after it is deleted.
            /** @type {{ data?: { for?: number } | null }} */
            const { data } = await request(path('channels', channel.id, route), { method: 'POST', query, body });
            onChange();
            return withId(`${result} `, name, data?.for ? ` for ${duration(data.for)}.` : '.');
          },
        });
      };
    },
  };
}
