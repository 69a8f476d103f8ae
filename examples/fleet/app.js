// Shows the latest reading of every device. The page knows no list of devices: it draws what its one subscription holds.
import { connect } from 'wrs-client';

// Degrees Celsius: the middle of the color scale, the distance to its ends, and what counts as hot.
const [MILD, RANGE, HOT] = [22, 12, 32];
const DRAW_MS = 250;

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const degrees = (/** @type {number} */ celsius) => `${celsius.toFixed(1)} °C`;
const average = (/** @type {number[]} */ values) => (values.length ? degrees(values.reduce((sum, value) => sum + value) / values.length) : '–');

/** @type {Map<string, { tile: HTMLElement, site: string, celsius: number }>} */
const devices = new Map();
/** @type {Map<string, Element>} */
const sites = new Map();
/** The channels that have changed since they were drawn. @type {Set<string>} */
const changed = new Set();
let [updates, selected] = [0, ''];

const relay = connect(await (await fetch('/nodes')).json());
const fleet = relay.subscribe('device:*', { since: -1 });
fleet.onmessage = ({ channel }) => {
  changed.add(channel);
  updates += 1;
};
fleet.onremoved = ({ channel }) => changed.add(channel);
fleet.onsynced = ({ truncated }) => {
  draw();
  showStatus(truncated ? 'Some devices are missing' : `Live over ${relay.transport === 'sse' ? 'SSE' : 'WebSocket'}`, !truncated);
};
fleet.ongap = () => showStatus('Catching up…');
relay.onerror = fleet.onerror = () => fleet.readyState || showStatus('Reconnecting…');
fleet.onclose = ({ reason }) => showStatus(reason);

const slider = /** @type {HTMLInputElement} */ (byId('own'));
let ownReadings = 0;
// With `latest`, a device that was offline sends only its current reading.
slider.oninput = () => relay.publish('device:browser:1', { celsius: slider.valueAsNumber, number: ++ownReadings }, { latest: true })
  .catch(({ message }) => { byId('detail').textContent = message; });

/** @param {string} text */
function showStatus(text, isLive = false) {
  byId('status').textContent = text;
  document.body.classList.toggle('live', isLive);
}

/** @param {string} name */
function siteCard(name) {
  const known = sites.get(name);
  if (known) return known;
  const card = /** @type {Element} */ (/** @type {HTMLTemplateElement} */ (byId('site')).content.children[0].cloneNode(true));
  card.querySelector('.name')?.append(name);
  sites.set(name, card);
  byId('sites').append(...[...sites.keys()].sort().map(siteCard));
  return card;
}

/** One faulty device must not keep the others from being drawn. @param {string} channel */
function readingOf(channel) {
  const message = fleet.latest.get(channel);
  if (!message) return null;
  try {
    const { celsius, number } = JSON.parse(String(message.data));
    if (Number.isFinite(celsius) && Number.isFinite(number)) return { celsius, number };
  } catch { /* Reported below. */ }
  console.warn(`${channel} has sent an invalid reading.`);
  return null;
}

/** @param {string} channel */
function drawDevice(channel) {
  const [reading, known] = [readingOf(channel), devices.get(channel)];
  if (!reading) {
    known?.tile.remove();
    devices.delete(channel);
    return;
  }
  const { celsius, number } = reading;
  const [site, tile] = [channel.split(':')[1], known?.tile ?? document.createElement('li')];
  tile.title = `${channel}: ${degrees(celsius)}, reading ${number}`;
  tile.style.cssText = `--tint: var(${celsius < MILD ? '--cold' : '--hot'}); --amount: ${100 * Math.min(1, Math.abs(celsius - MILD) / RANGE)}%`;
  tile.onpointerenter = () => { selected = channel; };
  if (!known) siteCard(site).querySelector('ul')?.append(tile);
  devices.set(channel, { tile, site, celsius });
}

function draw() {
  for (const channel of changed) drawDevice(channel);
  changed.clear();
  const all = [...devices.values()];
  byId('count').textContent = all.length.toLocaleString('en');
  byId('average').textContent = average(all.map(({ celsius }) => celsius));
  byId('hot').textContent = String(all.filter(({ celsius }) => celsius > HOT).length);
  if (selected) byId('detail').textContent = devices.get(selected)?.tile.title ?? `${selected} was removed.`;
  for (const [name, card] of sites) {
    card.querySelector('small')?.replaceChildren(average(all.filter(({ site }) => site === name).map(({ celsius }) => celsius)));
  }
}

setInterval(draw, DRAW_MS);
setInterval(() => {
  byId('rate').textContent = updates.toLocaleString('en');
  updates = 0;
}, 1000);
