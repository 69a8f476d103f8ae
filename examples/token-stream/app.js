// Shows answers as they are generated. The tab remembers their channels, so a reload reads them again.
import { connect } from 'wrs-client';
import { readStream } from 'wrs-client/stream';

/** @typedef {{ prompt: string, id: string, channel: string }} Turn */

const STATES = {
  waiting: 'Waiting…',
  streaming: 'Streaming…',
  stalled: 'The answer is delayed, or has expired.',
  done: 'The answer is complete.',
  stopped: 'The answer was stopped.',
  incomplete: 'A part of the answer is missing.',
  failed: 'The answer has failed.',
};

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const report = (/** @type {Error} */ error) => { byId('error').textContent = error.message; };

/** @param {string} path @param {object} [body] */
async function callBackend(path, body = {}) {
  const response = await fetch(path, { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(`The backend returned ${response.status}.`);
  return response.json();
}

const { url } = await callBackend('/token');
const relay = connect(url, { token: async () => (await callBackend('/token')).token });
/** @type {Turn[]} */
const turns = JSON.parse(sessionStorage.getItem('turns') ?? '[]');

/** @param {Turn} turn */
function show({ prompt, id, channel }) {
  const view = document.importNode(/** @type {HTMLTemplateElement} */ (byId('turn')).content, true);
  const [title, answer, state, stop] = view.querySelectorAll('h2, .answer, .state, button');
  title.textContent = prompt;
  stop.addEventListener('click', () => callBackend(`/answers/${id}/stop`).catch(report));
  byId('conversation').prepend(view);
  readStream(relay, channel, ({ text, status, error }) => {
    answer.textContent = text;
    state.textContent = error ? `${STATES[status]} ${error}` : STATES[status];
    if (['done', 'stopped', 'failed'].includes(status)) stop.remove();
  });
}

byId('ask').onsubmit = (event) => {
  event.preventDefault();
  const prompt = /** @type {HTMLInputElement} */ (byId('prompt')).value;
  callBackend('/answers', { prompt }).then((answer) => {
    turns.push({ prompt, ...answer });
    sessionStorage.setItem('turns', JSON.stringify(turns));
    show({ prompt, ...answer });
  }, report);
};
byId('reload').onclick = () => location.reload();
byId('crash').onclick = () => callBackend('/crash').catch(report);
byId('send').removeAttribute('disabled');
turns.forEach(show);
