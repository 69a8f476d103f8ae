// A table with live data, and the controls that filter and page it.

import { describe } from './api.js';
import { html } from './dom.js';
import { quoted, unquoted } from './format.js';
import { POLL_MS, poll } from './poll.js';
import { saveParams } from './route.js';
import { field, incomplete, notice } from './widgets.js';

const TYPING_MS = 250;

/**
 * @template T
 * @typedef {object} Source
 * @property {(query: { limit: number, after?: string }, signal: AbortSignal) => Promise<{ data: T[], missing?: string[], isCut?: boolean }>} load
 *   `isCut` says that more rows follow, even if the page is not full.
 * @property {(row: T) => string | undefined} [after] The position after a row. Without one the list has a single page.
 * @property {() => import('./dom.js').Child} empty
 * @property {(rows: T[]) => T[]} [arrange] Orders a page for display.
 * @property {number} [size] Rows per page.
 * @property {number | (() => number)} [interval]
 */

/**
 * @template T
 * @param {Pick<import('./table.js').Table<T>, 'element' | 'show' | 'fail'>} table
 * @param {AbortSignal} signal
 * @param {Source<T>} source
 */
export function liveList(table, signal, { load, after, empty, arrange = (rows) => rows, size = 50, interval = POLL_MS }) {
  /** The position of each page after the first, up to the current one. @type {string[]} */
  const trail = [];
  /** @type {string | undefined} */
  let following;
  /** The index of the last page that had rows. */
  let filled = 0;
  let warning = '';
  const status = notice();
  const previous = html('button', { type: 'button', class: 'small', click: () => turn(() => trail.pop()) }, 'Previous');
  const next = html('button', { type: 'button', class: 'small', click: () => turn(() => following && trail.push(following)) }, 'Next');
  const position = html('span');
  const pager = html('div', { class: 'pager', hidden: true }, previous, position, next);
  const element = html('div', { class: 'list' }, status.element, table.element, pager);

  /** @type {() => void} */
  const refresh = poll(signal, async (signal) => {
    // One more row tells whether another page follows.
    const { data, missing, isCut = false } = await load({ limit: size + 1, after: trail.at(-1) }, signal);
    if (data.length > 0) filled = trail.length;
    else if (trail.length > 0 && trail.length <= filled) return turn(() => trail.pop());
    const hasMore = isCut || data.length > size;
    following = hasMore ? after?.(data[Math.min(size, data.length) - 1]) : undefined;
    table.show(arrange(data.slice(0, size)), trail.length > 0 ? 'Nothing follows the previous page.' : empty());
    warning = incomplete(missing);
    // A disabled button would lose the focus.
    previous.ariaDisabled = String(trail.length === 0);
    next.ariaDisabled = String(following === undefined);
    previous.hidden = next.hidden = trail.length === 0 && following === undefined;
    position.textContent = next.hidden ? `Showing the first ${size}.` : `Page ${trail.length + 1}`;
    pager.hidden = trail.length === 0 && !hasMore;
  }, (error) => {
    if (error) table.fail();
    element.classList.toggle('outdated', Boolean(error));
    status.show(error ? describe(error) : warning);
  }, interval);

  /** @param {() => unknown} move */
  function turn(move) {
    move();
    following = undefined;
    refresh();
  }

  return { element, refresh, restart: () => turn(() => trail.splice(0)) };
}

/**
 * A form whose controls are mirrored in `params` and in the address.
 * @param {URLSearchParams} params
 * @param {AbortSignal} signal
 * @param {() => void} onChange
 * @param {Record<string, HTMLInputElement | HTMLSelectElement>} controls By label.
 */
export function filters(params, signal, onChange, controls) {
  const inputs = Object.values(controls);
  const status = notice();
  let timer = 0;
  let isPressed = false;
  const check = () => {
    const invalid = Object.keys(controls).find((label) => !controls[label].validity.valid);
    status.show(invalid ? `The filter "${invalid}" is invalid. Correct or clear it to see the list.` : '');
    return !invalid;
  };
  const apply = () => {
    clearTimeout(timer);
    timer = 0;
    // The server would refuse a value that is still incomplete.
    if (signal.aborted || !check()) return;
    for (const { name, value } of inputs) params.set(name, unquoted(value));
    saveParams(params);
    onChange();
  };
  const input = () => {
    clearTimeout(timer);
    timer = setTimeout(apply, TYPING_MS);
  };
  // Leaving a field applies it at once, so that no button acts on the previous filter.
  const focusout = () => timer && !isPressed && apply();
  // A new list could replace or move the button under the mouse, and its click would be lost. So the filter waits for that click.
  const press = { capture: true, signal };
  addEventListener('mousedown', ({ button }) => {
    isPressed = button === 0;
    if (isPressed) clearTimeout(timer);
  }, press);
  for (const name of ['mouseup', 'dragend', 'keydown']) {
    addEventListener(name, () => {
      if (isPressed && timer) input();
      isPressed = false;
    }, press);
  }
  addEventListener('click', () => timer && apply(), press);
  for (const control of inputs) {
    control.value = quoted(params.get(control.name) ?? '');
    // A select drops a value that it does not offer.
    if (params.has(control.name)) params.set(control.name, unquoted(control.value));
  }
  check();
  const fields = Object.entries(controls).map(([label, control]) => field(label, control));
  return html('form', { class: 'filters', role: 'search', novalidate: true, input, focusout, submit: (event) => { event.preventDefault(); apply(); } }, ...fields, status.element);
}

/**
 * @param {string} name
 * @param {string} placeholder
 * @param {string} [pattern] What a complete value looks like. Pasted values often have spaces around them, which are ignored.
 */
export function searchInput(name, placeholder, pattern) {
  return html('input', { type: 'search', name, placeholder, pattern: pattern && `\\s*(${pattern})?\\s*`, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
}

/** The filters by user. A node of 0.12 knows only the exact one. */
export const userInputs = () => ({ User: searchInput('user', 'Exact user'), Search: searchInput('search', 'Part of a user') });

export const addressInput = () => searchInput('address', 'IP address', '(\\d+\\.){3}\\d+|.*:.*:.*');
