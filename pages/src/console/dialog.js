// Asks for confirmation before a change, and announces its result.

import { ApiError, describe, hasStatus } from './api.js';
import { byId, html } from './dom.js';

const TOAST_MS = 6000;
/** A long text stays until it can have been read. */
const TOAST_MS_PER_CHARACTER = 150;
let toastTimer = 0;

/** @param {Node | string} text */
export function toast(text) {
  const element = byId('toast');
  element.replaceChildren(text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.replaceChildren(), Math.max(TOAST_MS, element.textContent.length * TOAST_MS_PER_CHARACTER));
}

/**
 * Shows a modal dialog. It stays open with the error if the change fails. No change is offered while a filter of the view is invalid.
 * @param {object} options
 * @param {Node | string} options.title
 * @param {import('./dom.js').Child[]} options.content
 * @param {string} options.action The label of the confirming button.
 * @param {boolean} [options.isHarmless] Whether the change destroys nothing.
 * @param {() => Promise<void>} [options.prepare] Completes the content. The change cannot be confirmed before that.
 * @param {() => Promise<Node | string>} options.run Makes the change and describes the result.
 */
export function confirmChange({ title, content, action, isHarmless = false, prepare, run }) {
  const invalid = byId('view').querySelector('.filters :invalid');
  if (invalid instanceof HTMLElement) return invalid.focus();
  const failure = html('p', { class: 'notice', role: 'alert' });
  const confirm = html('button', { class: isHarmless ? 'primary' : 'danger', 'aria-disabled': prepare && 'true' }, action);
  // "Cancel" and "Close" are also changes that a dialog can ask about.
  const back = html('button', { type: 'button', autofocus: !isHarmless, click: () => dialog.close() }, 'Go back');
  /** @param {Event} event */
  const submit = async (event) => {
    event.preventDefault();
    if (confirm.ariaDisabled) return;
    confirm.ariaDisabled = 'true';
    try {
      toast(await run());
      dialog.close();
    } catch (error) {
      const isUncertain = !(error instanceof ApiError) || hasStatus(error, 502, 504);
      failure.textContent = `${describe(error)}${isUncertain ? ' The change may have been made.' : ''}`;
      confirm.ariaDisabled = null;
    }
  };
  const form = html('form', { submit }, html('h2', { id: 'dialog-title' }, title), ...content, failure, html('div', { class: 'buttons' }, back, confirm));
  const dialog = html('dialog', { class: 'panel', 'aria-labelledby': 'dialog-title', close: () => dialog.remove() }, form);
  byId('view').append(dialog);
  dialog.showModal();
  prepare?.().then(() => { confirm.ariaDisabled = null; }, (error) => { failure.textContent = describe(error); });
}
