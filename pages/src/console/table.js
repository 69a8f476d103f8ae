// A table that is refreshed in place. On a narrow screen each row becomes a card.

import { html, update } from './dom.js';

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: T) => import('./dom.js').Child} cell
 * @property {'number' | 'actions' | 'wide' | 'prose'} [kind]
 */

/** @template T */
export class Table {
  #body = html('tbody');
  #empty = html('p', { class: 'empty' }, 'Loading…');
  /** @type {Map<string, HTMLTableRowElement>} */
  #rows = new Map();
  #table;
  #columns;
  #key;

  /**
   * @param {string} label
   * @param {(row: T, index: number) => string} key Identifies a row across refreshes.
   * @param {Column<T>[]} columns
   */
  constructor(label, key, columns) {
    this.#key = key;
    this.#columns = columns;
    const titles = columns.map(({ title, kind }) => html('th', { scope: 'col', class: kind }, html('span', { class: kind === 'actions' && 'sr' }, title)));
    this.#table = html('table', { 'aria-label': label, hidden: true }, html('thead', {}, html('tr', {}, ...titles)), this.#body);
    this.element = html('div', { class: 'table', tabindex: '-1' }, this.#table, this.#empty);
  }

  /**
   * @param {T[]} rows
   * @param {import('./dom.js').Child} whenEmpty
   */
  show(rows, whenEmpty) {
    const focused = document.activeElement;
    const previous = this.#rows;
    this.#rows = new Map();
    for (const [index, row] of rows.entries()) {
      const key = this.#key(row, index);
      const element = previous.get(key) ?? html('tr', {}, ...this.#columns.map(({ title, kind }) => html('td', { class: kind, 'data-title': title })));
      for (const [at, column] of this.#columns.entries()) update(element.cells[at], column.cell(row));
      this.#rows.set(key, element);
    }
    for (const [key, element] of previous) if (!this.#rows.has(key)) element.remove();
    for (const [index, element] of [...this.#rows.values()].entries()) {
      if (this.#body.children[index] !== element) this.#body.insertBefore(element, this.#body.children[index] ?? null);
    }
    // Moving or removing a row takes the focus from it.
    if (focused instanceof HTMLElement && focused !== document.activeElement) (focused.isConnected ? focused : this.element).focus({ preventScroll: true });
    this.#table.hidden = rows.length === 0;
    this.#empty.hidden = rows.length > 0;
    update(this.#empty, whenEmpty);
  }

  /** Removes the loading message after an error. Rows that are shown stay. */
  fail() {
    this.#empty.hidden = true;
  }
}
