// Builds elements. Strings always become text nodes, so nothing that a user sends is ever parsed as markup.

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | boolean | undefined | ((event: Event) => void)>} Attributes */

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes A function is a listener for the event of that name.
 * @param {Child[]} children
 */
function configure(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(name, value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? '' : value);
  }
  for (const child of children) if (child) element.append(child);
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function html(tag, attributes = {}, ...children) {
  return configure(document.createElement(tag), attributes, children);
}

/**
 * @template {keyof SVGElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  return configure(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

/** @param {string} id An element of the page's static markup. */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`The page has no element #${id}.`);
  return element;
}

/**
 * Replaces an element's children unless they are unchanged, so that a refresh keeps the focus and the selected text.
 * @param {Element} element
 * @param {Child[]} children
 */
export function update(element, ...children) {
  const next = [...html('div', {}, ...children).childNodes];
  const current = element.childNodes;
  // Whether a disclosure is open is the reader's choice.
  if (element.querySelector('details')?.open) for (const node of next) if (node instanceof Element) node.querySelector('details')?.toggleAttribute('open', true);
  const isSame = next.length === current.length && next.every((node, index) => node.isEqualNode(current[index]));
  if (!isSame) element.replaceChildren(...next);
}
