// The channels that this browser has a token of, kept through a reload. Where nothing can be stored, the list stays empty.

const KEPT_MAX = 50;
const KEPT = `wrs.channels:${location.pathname}`;

function keptChannels() {
  try {
    const kept = JSON.parse(localStorage.getItem(KEPT)) ?? [];
    return Array.isArray(kept) ? kept.filter(({ id, token }) => typeof id === 'string' && typeof token === 'string') : [];
  } catch {
    return [];
  }
}

// The newest stands first.
function keep(channels) {
  try {
    localStorage.setItem(KEPT, JSON.stringify(channels.slice(0, KEPT_MAX)));
  } catch { /* This browser keeps nothing. */ }
  showKept();
}

// A channel can have several tokens, and none replaces another.
function keepChannel({ id, token, pattern, may }) {
  const rights = may.includes('manage') ? undefined : may.join(', ');
  keep([{ id, token, pattern, rights }, ...keptChannels().filter((kept) => kept.token !== token)]);
}

function forgetChannel(id) {
  keep(keptChannels().filter((kept) => kept.id !== id));
}

function forgetToken(token) {
  keep(keptChannels().filter((kept) => kept.token !== token));
}

function showKept() {
  const rows = keptChannels().map(({ id, token, pattern, rights }) => {
    const row = document.createElement('li');
    const [join, forget] = ['button', 'button'].map((name) => document.createElement(name));
    join.type = forget.type = 'button';
    join.className = 'again';
    join.textContent = `${id} ${pattern ?? ''}${rights ? ` (${rights})` : ''}`;
    join.onclick = () => joinChannel(id, token);
    forget.className = 'quiet';
    forget.textContent = '×';
    forget.ariaLabel = `Forget ${join.textContent}`;
    forget.onclick = () => { forgetToken(token); place('join-id').focus(); };
    row.append(join, forget);
    return row;
  });
  place('kept').hidden = !rows.length;
  place('kept-channels').replaceChildren(...rows);
}
