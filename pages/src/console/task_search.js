// The form that opens a task by its id.

import { html } from './dom.js';
import { searchInput } from './list.js';
import { address } from './route.js';
import { field } from './widgets.js';

/** The id of a Django task: its queue, its cursor, and a random part unless a schedule has added it. */
const DJANGO_ID = /^([^:]+):([A-Za-z\d]{8}-\d+)(:\w+)?$/;

/** @param {string} queue Its name, or its id if it has none. */
export function taskSearch(queue) {
  const input = searchInput('id', 'Such as q8Zt1LmC-7');
  input.required = true;
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    // An id that is copied from a log or from JSON often includes its quotes.
    const id = input.value.replace(/[\s"']/g, '');
    const parts = DJANGO_ID.exec(id);
    location.hash = address('task', parts ? { queue: `jobs:${parts[1]}`, id: parts[2] } : { queue, id });
  };
  return html('form', { class: 'inline', role: 'search', 'aria-label': 'Find a task', submit }, field('Task id', input), html('button', {}, 'Find'));
}
