// The users who are present on the channel, with their info and states.

const PRESENT_MAX = 50;

/**
 * @typedef {object} PresentUser
 * @property {string} user
 * @property {unknown} info
 * @property {number} connections
 * @property {Record<string, unknown>} [states]
 */

/** @param {PresentUser} present */
function presenceRow({ user, info, connections, states = {} }) {
  const row = document.createElement('li');
  // Each part is text that a user has chosen, and is isolated so that its writing direction cannot reorder the others.
  const add = (className, textContent) => row.append(Object.assign(document.createElement('bdi'), { className, textContent }), ' ');
  add('user', user);
  if (connections > 1) add('meta', `${connections} connections`);
  if (info !== null) add('user-info', JSON.stringify(info));
  for (const state of Object.values(states)) add('user-state', JSON.stringify(state));
  return row;
}

/**
 * @param {object} [page] Without one, the list is hidden.
 * @param {PresentUser[]} page.data
 * @param {string | null} page.next
 */
function showPresence(page) {
  place('presence').hidden = !page;
  if (!page) return;
  const rows = page.data.map(presenceRow);
  const shown = place('present').children;
  // An unchanged list keeps the text that the reader has selected.
  if (rows.length !== shown.length || rows.some((row, index) => !row.isEqualNode(shown[index]))) place('present').replaceChildren(...rows);
  const hint = page.next ? `These are the first ${PRESENT_MAX} users.` : '';
  place('presence-hint').textContent = rows.length ? hint : 'Nobody. A user is present while a WebSocket or an event stream with their JWT is connected.';
}
