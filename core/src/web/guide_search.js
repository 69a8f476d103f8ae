// Full-text search of the manual. A match in a page's title ranks above one in a heading, and that above one in the text.

/**
 * @typedef {object} SearchEntry
 * @property {HTMLElement} page
 * @property {HTMLAnchorElement} link The link to the page in the navigation.
 */
/**
 * @typedef {object} SearchSection
 * @property {string} id
 * @property {string} heading
 * @property {string} text
 */

/**
 * Splits a page at its headings. The first section is the page's introduction, and has no heading.
 * @param {HTMLElement} page
 * @returns {SearchSection[]}
 */
function sectionsOf(page) {
  const sections = [{ id: page.id, heading: '', text: '' }];
  for (const element of page.querySelectorAll(':scope > :not(.next)')) {
    // A heading ends with the link to itself.
    if (element.matches('h2, h3')) sections.push({ id: element.id, heading: element.textContent.replace(/#$/, ''), text: '' });
    sections.at(-1).text += `${(element.querySelector(':scope > pre') ?? element).textContent}\n`;
  }
  return sections;
}

/**
 * Words match from their start, so "expire" finds "expired" but "SSE" does not find "passed". "Tests" and "testing" find "test".
 * @param {string} query
 */
function searchPatterns(query) {
  const stems = (query.match(/[a-z\d]+/gi) ?? []).map((word) => word.replace(/(?<=.{4})ing$|(?<=..[^isu])s$/i, ''));
  return stems.map((stem) => new RegExp(`(?<![a-z])${stem}`, 'gi'));
}

/**
 * @param {string} title
 * @param {SearchSection} section
 */
function searchResult(title, { id, heading }) {
  const link = Object.assign(document.createElement('a'), { href: `#${id}`, textContent: title });
  if (heading) link.append(' ', Object.assign(document.createElement('small'), { textContent: heading }));
  return link;
}

/** @param {SearchEntry[]} entries */
function enableSearch(entries) {
  const [input, results, outline] = ['search', 'results', 'outline'].map((id) => document.getElementById(id));
  const index = entries.map(({ page, link }) => ({ title: link.textContent, sections: sectionsOf(page) }));
  input.hidden = false;
  input.addEventListener('input', () => {
    const words = searchPatterns(input.value);
    const count = (text) => words.reduce((sum, word) => sum + (text.match(word)?.length ?? 0), 0);
    const found = index.filter(({ sections }) => words.every((word) => sections.some(({ text }) => text.match(word))))
      .map(({ title, sections }) => {
        const scores = sections.map(({ heading, text }) => 50 * count(heading) + count(text));
        // A page whose title has all the words is read from its start.
        const best = words.every((word) => title.match(word)) ? 0 : scores.indexOf(Math.max(...scores));
        return { link: searchResult(title, sections[best]), score: scores.reduce((sum, score) => sum + score, 1000 * count(title)) };
      })
      .sort((a, b) => b.score - a.score)
      .map(({ link }) => link);
    results.replaceChildren(...(found.length > 0 ? found : ['No results']).map((content) => {
      const item = document.createElement('li');
      item.append(content);
      return item;
    }));
    results.hidden = words.length === 0;
    outline.hidden = !results.hidden;
  });
  input.addEventListener('keydown', (event) => {
    if (event.key === 'Enter' && !results.hidden) results.querySelector('a')?.click();
  });
}

