// static/page.js
import { createClient } from './wrs-store.js';

const $ = (id) => document.getElementById(id);

/** @param {string} path @param {RequestInit} [options] */
async function api(path, options) {
  const response = await fetch(`/api${path}`, { cache: 'no-store', redirect: 'error', headers: { 'Content-Type': 'application/json' }, ...options });
  if (response.status === 409) throw new Error('This order is already paid, cancelled or expired.');
  if (!response.ok) throw new Error(`The request has failed with ${response.status}.`);
  return response.json();
}
const post = (path, body = {}) => api(path, { method: 'POST', body: JSON.stringify(body) }).catch((error) => window.alert(error.message));

$('login').onsubmit = (event) => {
  event.preventDefault();
  post('/login', { name: $('name').value }).then(() => location.reload());
};
$('logout').onclick = () => post('/logout').then(() => location.reload());

const { urls, channel } = await api('/token');
$(channel ? 'shop' : 'login').hidden = false;

const client = createClient({ url: urls, token: async () => (await api('/token')).token });
const showUser = ({ status, user }) => { $('user').textContent = status === 'open' ? `Connected as ${user}` : 'Connecting…'; };
if (channel) client.subscribe(showUser);

const element = (tag, properties) => Object.assign(document.createElement(tag), properties);
const button = (textContent, onclick) => element('button', { textContent, onclick });

for (const item of ['tea', 'piano']) $('items').append(button(`Order ${item}`, () => post('/orders', { item })), ' ');

const orders = client.live(channel, { load: ({ signal }) => api('/orders', { signal }) });
orders.subscribe(({ data = [], error }) => {
  $('notice').textContent = error?.message ?? '';
  $('orders').replaceChildren(...data.map(({ id, item, status }) => {
    const row = element('li', { textContent: `#${id} ${item}: ${status} ` });
    if (status === 'unpaid') row.append(button('Cancel', () => post(`/orders/${id}/cancel`)));
    return row;
  }));
});
