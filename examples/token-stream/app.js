// Shows the answers of a conversation as they are generated. The tab remembers their channels, so a reload reads them again.

/** @typedef {{ prompt: string, task: string, channel: string, token: string }} Turn */

const STREAM_CLOSED = 4410;
/** @type {Record<string, string>} */
const ENDS = { complete: 'The answer is complete.', stopped: 'You have stopped the answer.', failed: 'The answer has failed:' };

const byId = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const report = (/** @type {Error} */ error) => { byId('error').textContent = error.message; };

/** @type {{ id: string, turns: Turn[] }} */
const conversation = JSON.parse(sessionStorage.getItem('conversation') ?? 'null') ?? { id: crypto.randomUUID(), turns: [] };
/** Answers are generated in order, so one stream at a time is enough. */
let previous = Promise.resolve();

/** @param {string} path @param {string} [body] */
async function callBackend(path, body) {
  const response = await fetch(path, { method: 'POST', body });
  if (!response.ok) throw new Error(`The backend returned ${response.status}.`);
  return response.json();
}

/**
 * Streams an answer into an element.
 * @param {Turn} turn
 * @param {Element} answer
 * @param {(state: string) => void} say
 * @returns {Promise<string>} How it has ended.
 */
const follow = ({ channel, token }, answer, say) => new Promise((resolve) => {
  let [newest, ending] = [0, ''];
  // `since` applies to the first request. EventSource reconnects by itself, and then continues after the last event that it got.
  const query = new URLSearchParams({ token, since: 'all', format: 'json' });
  const events = new EventSource(`${document.documentElement.dataset.relay}/channels/${encodeURIComponent(channel)}/events?${query}`);
  events.addEventListener('wrs.json', ({ data }) => {
    const { attempt, text, end, error } = JSON.parse(JSON.parse(data).data);
    if (end) ending = `${ENDS[end]} ${error ?? ''}`.trim();
    // A retry replaces the partial answer. A worker that has lost its lease may still publish a few tokens.
    if (end || attempt < newest) return;
    if (attempt > newest) answer.replaceChildren();
    newest = attempt;
    answer.append(text);
    say(attempt > 1 ? `Streaming attempt ${attempt}…` : 'Streaming…');
  });
  events.addEventListener('wrs.close', ({ data }) => {
    const { code } = JSON.parse(data);
    // Lower codes mean that the server is stopping or busy.
    if (code < 4400) return;
    events.close();
    resolve(code === STREAM_CLOSED ? ending : 'The answer has expired.');
  });
  events.onerror = () => events.readyState === EventSource.CLOSED ? resolve('The answer is not available.') : say('Reconnecting…');
});

/** @param {Turn} turn */
function show(turn) {
  const view = document.importNode(/** @type {HTMLTemplateElement} */ (byId('turn')).content, true);
  const [title, answer, state, stop] = view.querySelectorAll('h2, .answer, .state, button');
  const say = (/** @type {string} */ text) => { state.textContent = text; };
  title.textContent = turn.prompt;
  stop.addEventListener('click', () => callBackend(`/tasks/${turn.task}/stop`, turn.channel).then(() => stop.remove(), report));
  byId('conversation').prepend(view);
  previous = previous.then(async () => {
    say(await follow(turn, answer, say));
    stop.remove();
  });
}

byId('ask').onsubmit = (event) => {
  event.preventDefault();
  const prompt = /** @type {HTMLInputElement} */ (byId('prompt')).value;
  callBackend(`/conversations/${conversation.id}/answers`, prompt).then((answer) => {
    conversation.turns.push({ prompt, ...answer });
    sessionStorage.setItem('conversation', JSON.stringify(conversation));
    show({ prompt, ...answer });
  }, report);
};
byId('reload').onclick = () => location.reload();
byId('crash').onclick = () => callBackend('/crash').catch(report);
conversation.turns.forEach(show);
