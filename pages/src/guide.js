const prose = document.querySelector('.prose');

// The examples use the configured address. Replace it with the address that this browser used.
const configured = prose.dataset;
if (configured.http) {
  for (const code of prose.querySelectorAll('code')) {
    if (code.closest('[data-verbatim]')) continue;
    code.textContent = code.textContent.replaceAll(configured.http, service.http).replaceAll(configured.ws, service.ws);
  }
}

// The other examples start a server on the reader's machine. If this server runs there too, they use its port instead of the default.
const isLocal = location.protocol === 'http:' && ['127.0.0.1', 'localhost', '[::1]'].includes(location.hostname) && location.pathname === '/readme';
const { port } = location;
if (isLocal && port && port !== '8080') {
  for (const code of prose.querySelectorAll('.page:not(#changelog, #settings, #command-options) code')) {
    // Outside the samples, a bare address states the default as a fact.
    const used = code.closest('pre') ? /(?<=127\.0\.0\.1:|--port )8080\b/g : /(?<=\/\/127\.0\.0\.1:|Port: )8080\b/g;
    code.textContent = code.textContent.replace(used, port);
    if (code.textContent.includes(`:${port}`)) code.closest('.page').classList.add('uses-port');
  }
  document.getElementById('port-note').textContent = `The samples use this server's port. If you start another server for them, set “port = ${port}” at the top of its wrs.toml, or pass “--port ${port}”.`;
}

for (const code of prose.querySelectorAll('pre code')) highlight(code);

// If the access rules protect every page, the screenshots need the API token from this page's address.
const auth = new URLSearchParams(location.search).get('auth');
const query = auth ? `?${new URLSearchParams({ auth })}` : '';
for (const image of prose.querySelectorAll('.page img')) {
  image.src = `${service.http}/${image.getAttribute('src')}${query}`;
  image.closest('a')?.setAttribute('href', image.src);
}

// Let paths and variable names in tables wrap between their parts. On a wide screen, a short name in the first column stays whole.
const SHORT_CODE_MAX = 32;
for (const code of prose.querySelectorAll('td code, .location code')) {
  code.classList.toggle('short', code.textContent.length <= SHORT_CODE_MAX);
  code.replaceChildren(...code.textContent.split(/(?=[/&])|(?<=_)/).flatMap((part) => [document.createElement('wbr'), part]).slice(1));
}

// On a phone, a table with more than two columns becomes a list in which each cell is labelled with its column.
for (const table of prose.querySelectorAll('table')) {
  const labels = [...table.querySelectorAll('th')].map((cell) => cell.textContent);
  table.classList.toggle('stacked', labels.length > 2);
  for (const cell of table.querySelectorAll('td')) cell.dataset.label = labels[cell.cellIndex];
}

// The search links to rows, which are named after their first code, such as a setting, or else after their first cell.
// If two would have the same name, the later one gets it, because the generated lists end their pages.
for (const row of [...prose.querySelectorAll('.page tbody tr')].reverse()) {
  const name = (row.cells[0].querySelector('code') ?? row.cells[0]).textContent.match(/\w+/g)?.join('-');
  const id = `${row.closest('.page').id}/row/${name}`;
  if (name && !document.getElementById(id)) row.id = id;
}

for (const heading of prose.querySelectorAll('h1[id], h2[id], h3[id], h4[id]')) {
  const link = document.createElement('a');
  link.className = 'anchor';
  link.href = `#${heading.id}`;
  link.textContent = '#';
  link.setAttribute('aria-label', `Link to “${heading.textContent}”`);
  heading.append(link);
}

prose.querySelectorAll('pre').forEach((block, n) => {
  // A block with box-drawing characters is a diagram, which nobody copies.
  if (block.classList.toggle('diagram', /[─│]/.test(block.textContent))) return;
  block.id = `block-${n + 1}`;
  const holder = document.createElement('div');
  holder.className = 'holder';
  const button = document.createElement('button');
  button.type = 'button';
  button.className = 'copy';
  button.dataset.copy = block.id;
  button.textContent = 'Copy';
  block.replaceWith(holder);
  holder.append(block, button);
});

// Mark the section that is being read.
const links = new Map([...document.querySelectorAll('.contents a')].map((link) => [link.hash.slice(1), link]));
const watch = new IntersectionObserver((seen) => {
  const top = seen.find((entry) => entry.isIntersecting);
  if (!top) return;
  document.querySelector('.contents [aria-current=true]')?.removeAttribute('aria-current');
  links.get(top.target.id)?.setAttribute('aria-current', 'true');
}, { rootMargin: '-80px 0px -70% 0px' });
for (const heading of prose.querySelectorAll('h2[id]')) watch.observe(heading);

// On narrow screens the navigation is a collapsed menu.
const menu = document.querySelector('.contents details');
const narrow = matchMedia('(max-width: 60rem)');
const resetMenu = () => { menu.open = !narrow.matches; };
narrow.addEventListener('change', resetMenu);
menu.parentElement.addEventListener('click', (event) => {
  if (!event.target.closest('a') || !narrow.matches) return;
  resetMenu();
  // The search results would push the chosen page off the screen.
  Object.assign(document.getElementById('search'), { value: '' }).dispatchEvent(new Event('input'));
});
resetMenu();

// The built-in manual has several pages, of which one is shown. An operator's own guide has none.
const pages = [...prose.querySelectorAll('.page')];

/** @param {HTMLElement} page */
function titleOf(page) {
  // A heading ends with the link to itself.
  return page.querySelector('h1').textContent.replace(/#$/, '');
}

function showPage() {
  const id = location.hash.slice(1);
  const target = document.getElementById(id);
  // A link to a heading that has been renamed still opens its page.
  const current = target?.closest('.page') ?? pages.find((page) => id.startsWith(`${page.id}/`)) ?? pages.find((page) => !page.hidden);
  const textContent = `The manual has no section “${id}”. It may have been renamed, so try the search.`;
  Object.assign(document.getElementById('missing'), { textContent, hidden: !id || Boolean(target) });
  document.getElementById('port-note').hidden = !current.classList.contains('uses-port');
  for (const page of pages) {
    page.hidden = page !== current;
    links.get(page.id)?.parentElement.classList.toggle('current', page === current);
  }
  document.title = `${titleOf(current)} · wrs`;
  // The pages of the specification have no entry in the navigation.
  if (links.has(current.id)) {
    // Scroll the sidebar just far enough to show the page's entry and its sections.
    const { offsetTop, offsetHeight } = links.get(current.id).parentElement;
    menu.scrollTop = Math.min(offsetTop, Math.max(menu.scrollTop, offsetTop + offsetHeight + 48 - menu.clientHeight));
  }
  const isRow = Boolean(target?.matches('tr'));
  prose.querySelector('.marked')?.classList.remove('marked');
  if (isRow) target.classList.add('marked');
  if (history.state || !target || target === current) scrollTo(0, history.state?.scrollY ?? 0);
  else target.scrollIntoView({ block: isRow ? 'center' : 'start' });
}

// The browser would restore the reading position while its page is still hidden, so each history entry stores its own.
function rememberPositions() {
  const SETTLE_MS = 150;
  const remember = () => history.replaceState({ scrollY }, '');
  let timer;
  history.scrollRestoration = 'manual';
  // Browsers limit how often a page may replace its state.
  addEventListener('scroll', () => { clearTimeout(timer); timer = setTimeout(remember, SETTLE_MS); });
  addEventListener('click', remember);
  addEventListener('popstate', () => clearTimeout(timer));
}

if (pages.length > 0) {
  rememberPositions();
  addEventListener('hashchange', () => {
    if (!location.hash) pages[0].hidden = false;
    showPage();
  });
  showPage();
  enableSearch(pages.map((page) => ({ page, title: titleOf(page) })));
}
