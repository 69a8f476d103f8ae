// Small parts that several views share.

import { describe } from './api.js';
import { html, update } from './dom.js';
import { NONE, date, duration, quoted } from './format.js';
import { address } from './route.js';

/** @import { Child } from './dom.js' */

/**
 * @param {Child} title
 * @param {Child} description
 * @param {Child[]} actions
 */
export function heading(title, description, ...actions) {
  const text = html('div', {}, html('h1', { tabindex: '-1' }, title), description && html('p', {}, description));
  return html('header', { class: 'view-head' }, text, ...actions);
}

/**
 * @param {string} title
 * @param {Child[]} children
 */
export const card = (title, ...children) => html('section', { class: 'panel card', 'aria-label': title }, html('h2', {}, title), ...children);

/**
 * @param {string} text
 * @param {'good' | 'warn' | 'bad' | ''} tone
 */
export const badge = (text, tone = '') => html('span', { class: `badge ${tone}` }, text);

/**
 * Text that a user has chosen. It is isolated, so that its writing direction cannot reorder the text around it.
 * @param {string | null | undefined} text
 */
export const code = (text) => text ? html('bdi', { class: 'code' }, text) : NONE;

/**
 * A phrase that contains an id.
 * @param {string} before
 * @param {string} id
 */
export const withId = (before, id, after = '') => html('span', {}, before, code(id), after);

/** @param {number | null | undefined} time Shown as a date, and relative to now. */
export function moment(time) {
  if (typeof time !== 'number') return NONE;
  const ahead = time - Date.now();
  return html('span', {}, date(time), html('small', {}, ahead > 0 ? `in ${duration(ahead)}` : `${duration(-ahead)} ago`));
}

/** @param {string} user Shown with all of its spaces. */
export const userName = (user) => html('bdi', { class: 'code user' }, quoted(user));

/** @param {string | null | undefined} user */
export const userLink = (user) => user ? html('a', { href: address('connections', { user }) }, userName(user)) : NONE;

/** @param {string | null | undefined} id A channel's name or id. */
export const channelLink = (id) => id ? html('a', { href: address('channel', { id }) }, code(id)) : NONE;

/** @param {Record<string, Child>} entries The contents of a `dl` element. Terms without a value are omitted. */
export const definitions = (entries) => Object.entries(entries).map(([term, value]) => value && html('div', {}, html('dt', {}, term), html('dd', {}, value)));

/**
 * @param {string} label
 * @param {HTMLElement} control
 */
export const field = (label, control) => html('label', { class: 'field' }, html('span', {}, label), control);

/**
 * @param {[string, string][]} options The value and the label of each.
 * @param {import('./dom.js').Attributes} attributes
 */
export const select = (options, attributes = {}) => html('select', attributes, ...options.map(([value, label]) => html('option', { value }, label)));

/**
 * A button in a table row. Screen readers also announce its subject.
 * @param {string} label
 * @param {string} subject
 * @param {() => void} click
 */
export const rowButton = (label, subject, click) => html('button', { type: 'button', class: 'small', 'aria-label': `${label} ${subject}`, click }, label);

/**
 * A line for errors and warnings. It takes no space while it is empty.
 * @param {'warn' | 'bad'} tone
 */
export function notice(tone = 'bad') {
  const element = html('p', { class: `notice ${tone}`, role: 'status' });
  return {
    element,
    /** @param {string} text */
    show: (text) => update(element, text),
    /** @param {unknown} error */
    report: (error) => update(element, error ? describe(error) : ''),
  };
}

/** @param {string[] | undefined} missing The nodes that a response leaves out. */
export const incomplete = (missing) => missing?.length ? `This list is incomplete. No response from: ${missing.join(', ')}.` : '';
