// The form that opens a task by its id.

import { html } from './dom.js';
import { searchInput } from './list.js';
import { address } from './route.js';
import { field } from './widgets.js';

/** @param {string} queue Its name, or its id if it has none. */
export function taskSearch(queue) {
  const input = searchInput('id', 'Such as q8Zt1LmC-7');
  input.required = true;
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    // An id that is copied from a log or from JSON often includes its quotes.
    location.hash = address('task', { queue, id: input.value.replace(/[\s"']/g, '') });
  };
  return html('form', { class: 'inline', role: 'search', 'aria-label': 'Find a task', submit }, field('Task id', input), html('button', {}, 'Find'));
}
