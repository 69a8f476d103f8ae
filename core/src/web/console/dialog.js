// Asks for confirmation before a change, and announces its result.

import { describe } from './api.js';
import { byId, html } from './dom.js';

const TOAST_MS = 6000;
let toastTimer = 0;

/** @param {string} text */
export function toast(text) {
  const element = byId('toast');
  element.textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.replaceChildren(), TOAST_MS);
}

/**
 * Shows a modal dialog. It stays open with the error if the change fails.
 * @param {object} options
 * @param {string} options.title
 * @param {import('./dom.js').Child[]} options.content
 * @param {string} options.action The label of the confirming button.
 * @param {boolean} [options.isHarmless] Whether the change destroys nothing.
 * @param {() => Promise<string>} options.run Makes the change and describes the result.
 */
export function confirmChange({ title, content, action, isHarmless = false, run }) {
  const failure = html('p', { class: 'notice', role: 'alert' });
  const confirm = html('button', { class: isHarmless ? 'primary' : 'danger' }, action);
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
      failure.textContent = describe(error);
      confirm.ariaDisabled = null;
    }
  };
  const form = html('form', { submit }, html('h2', { id: 'dialog-title' }, title), ...content, failure, html('div', { class: 'buttons' }, back, confirm));
  const dialog = html('dialog', { class: 'panel', 'aria-labelledby': 'dialog-title', close: () => dialog.remove() }, form);
  byId('view').append(dialog);
  dialog.showModal();
}
