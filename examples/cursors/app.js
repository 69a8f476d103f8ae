// Shows everybody's cursor. A position and its text are presence state, so late joiners see them and they end with their connection.
import { connect } from 'wrs-client';

const TEXT_MAX = 80;

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const [surface, input] = [byId('board'), /** @type {HTMLInputElement} */ (byId('text'))];
/** By member. @type {Map<string, HTMLElement>} */
const cursors = new Map();
/** The position is a fraction of the board, so that it fits every window. */
const own = { x: 0.5, y: 0.6, text: '' };

const relay = connect('{{RELAY}}', { token: await (await fetch('/token')).text() });
/** @type {import('wrs-client').Subscription<{ name: string, hue: number }, typeof own>} */
const board = relay.subscribe('board:main');

surface.onpointermove = surface.onpointerdown = ({ clientX, clientY }) => {
  const { left, top, width, height } = surface.getBoundingClientRect();
  board.setState(Object.assign(own, { x: (clientX - left) / width, y: (clientY - top) / height }));
};
input.oninput = () => board.setState(Object.assign(own, { text: input.value }));

/** A state is whatever another client has sent. @param {unknown} value */
const fraction = (value) => (typeof value === 'number' ? Math.min(1, Math.max(0, value)) : 0);

board.onstate = ({ user, member, state }) => {
  if (state === null || user === relay.user) {
    cursors.get(member)?.remove();
    cursors.delete(member);
    return;
  }
  const template = /** @type {HTMLTemplateElement} */ (byId('cursor')).content.children[0];
  const cursor = cursors.get(member) ?? surface.appendChild(/** @type {HTMLElement} */ (template.cloneNode(true)));
  const [x, y, info] = [fraction(state.x), fraction(state.y), board.users.get(user)];
  cursors.set(member, cursor);
  cursor.style.cssText = `left: ${100 * x}%; top: ${100 * y}%; --hue: ${info?.hue}`;
  cursor.classList.toggle('right', x > 0.5);
  cursor.classList.toggle('low', y > 0.8);
  cursor.querySelector('b')?.replaceChildren(info?.name ?? '');
  cursor.querySelector('span')?.replaceChildren(typeof state.text === 'string' ? state.text.slice(0, TEXT_MAX) : '');
};

board.onpresence = () => {
  byId('status').textContent = `You are ${board.users.get(relay.user ?? '')?.name ?? 'joining'}. ${board.users.size} online.`;
  byId('users').replaceChildren(...[...board.users.values()].map((info) => {
    const avatar = Object.assign(document.createElement('li'), { title: info?.name, textContent: info?.name[0] });
    avatar.style.setProperty('--hue', String(info?.hue));
    return avatar;
  }));
};
relay.onerror = () => { byId('status').textContent = 'Reconnecting…'; };
board.onerror = ({ message }) => { byId('status').textContent = message; };
board.onclose = () => { byId('status').textContent = 'Disconnected. Reload the page.'; };
