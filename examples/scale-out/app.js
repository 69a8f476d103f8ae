// Shows each number in the color of the relay that delivered it. The client reconnects and resumes by itself.
import { connect } from 'wrs-client';

// Old numbers are removed in whole rows, so that the others keep their columns.
const [SHOWN_MAX, ROW] = [200, 20];

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const count = (/** @type {string} */ id) => { byId(id).textContent = String(Number(byId(id).textContent) + 1); };
let [relayName, last] = ['', 0];

const relay = connect(location.origin);
const counter = relay.subscribe('counter:demo', { since: -ROW });
relay.onopen = () => {
  if (relayName) count('reconnects');
  // The load balancer sets this cookie.
  relayName = /\brelay=(\d)/.exec(document.cookie)?.[1] ?? '?';
};
counter.onopen = () => showStatus(`Live from relay ${relayName}`, relayName);
relay.onerror = counter.onerror = () => showStatus('Reconnecting…');
counter.onclose = ({ reason }) => showStatus(reason);
counter.ongap = () => count('gaps');
counter.onmessage = ({ data }) => {
  const [number, numbers, tile] = [Number(data), byId('numbers'), document.createElement('li')];
  count('received');
  if (last && number !== last + 1) count('misplaced');
  last = number;
  tile.textContent = String(number);
  tile.dataset.relay = relayName;
  if (numbers.childElementCount === SHOWN_MAX) for (const old of [...numbers.children].slice(0, ROW)) old.remove();
  numbers.append(tile);
};

/** @param {string} text */
function showStatus(text, name = '') {
  byId('status').textContent = text;
  byId('status').dataset.relay = name;
}
