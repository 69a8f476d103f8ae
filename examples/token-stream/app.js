// Shows an answer as it is generated. Its channel is in the URL fragment, so a reload reads the same answer again.

const STREAM_CLOSED = 4410;

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const say = (/** @type {string} */ text) => { byId('state').textContent = text; };

/** @type {EventSource | undefined} */
let current;

function showAnswer() {
  const given = new URLSearchParams(location.hash.slice(1));
  const [channel, token] = [given.get('channel'), given.get('token')];
  current?.close();
  byId('answer').replaceChildren();
  if (!channel || !token) return say('');
  say('Connecting…');
  // `since` applies to the first request. EventSource reconnects by itself, and then continues after the last event that it got.
  const query = new URLSearchParams({ token, since: 'all', format: 'json' });
  const events = new EventSource(`${document.documentElement.dataset.relay}/channels/${encodeURIComponent(channel)}/events?${query}`);
  current = events;
  events.addEventListener('wrs.open', () => say('Streaming…'));
  events.addEventListener('wrs.json', ({ data }) => byId('answer').append(JSON.parse(data).data));
  events.addEventListener('wrs.close', ({ data }) => {
    const { code } = JSON.parse(data);
    // Lower codes mean that the server is stopping or busy.
    if (code < 4400) return;
    events.close();
    say(code === STREAM_CLOSED ? 'The answer is complete.' : 'The answer has expired.');
  });
  events.onerror = () => say(events.readyState === EventSource.CLOSED ? 'The answer is not available.' : 'Reconnecting…');
}

/** @param {string} path @param {string} [body] */
async function callBackend(path, body) {
  const response = await fetch(path, { method: 'POST', body });
  if (!response.ok) throw new Error(`The backend returned ${response.status}.`);
  return response.json();
}

const report = (/** @type {Error} */ error) => say(error.message);

byId('ask').onsubmit = (event) => {
  event.preventDefault();
  const prompt = /** @type {HTMLInputElement} */ (byId('prompt')).value;
  callBackend('/answers', prompt).then((answer) => { location.hash = String(new URLSearchParams(answer)); }, report);
};
byId('reload').onclick = () => location.reload();
byId('crash').onclick = () => callBackend('/crash').catch(report);
window.onhashchange = showAnswer;
showAnswer();
