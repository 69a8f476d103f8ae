// Full-text search of the manual. A match in a page's title ranks above one in a heading, and that above one in the text. In each
// of these places, a whole word ranks above the start of a longer word.

const TITLE_WEIGHT = 1000;
const HEADING_WEIGHT = 50;
const PREFIX_WEIGHT = 0.1;
// For all words of a query in a row.
const PHRASE_WEIGHT = 10;

/**
 * @typedef {object} SearchEntry
 * @property {HTMLElement} page
 * @property {HTMLAnchorElement} link The link to the page in the navigation.
 */
/**
 * @typedef {object} SearchWord
 * @property {string} text In lower case.
 * @property {string} stem The same for "expire", "expires" and "expired".
 */
/**
 * @typedef {object} SearchSection
 * @property {string} id
 * @property {string} heading
 * @property {SearchWord[]} headingWords
 * @property {SearchWord[]} words
 */
/**
 * @typedef {object} SearchPage
 * @property {string} title
 * @property {SearchWord[]} titleWords
 * @property {SearchSection[]} sections
 */

/**
 * @param {string} text
 * @returns {SearchWord[]}
 */
function wordsOf(text) {
  return (text.toLowerCase().match(/[a-z]+|\d+/g) ?? []).map((word) => {
    const singular = word.replace(/(?<=..[^isu])s$/, '');
    return { text: word, stem: singular.replace(/(?<=.{4})(ing|ed|e)$/, '') };
  });
}

/**
 * Splits a page at its headings. The first section is the page's introduction, and has no heading.
 * @param {HTMLElement} page
 * @returns {SearchSection[]}
 */
function sectionsOf(page) {
  const sections = [{ id: page.id, heading: '', headingWords: [], words: [] }];
  for (const element of page.querySelectorAll(':scope > :not(.next)')) {
    if (element.matches('h2, h3')) {
      // A heading ends with the link to itself.
      const heading = element.textContent.replace(/#$/, '');
      sections.push({ id: element.id, heading, headingWords: wordsOf(heading), words: [] });
    }
    // Nothing separates the texts of a table's cells, or an example from its button.
    const parts = element.querySelectorAll('th, td, :scope > pre');
    for (const part of parts.length > 0 ? parts : [element]) sections.at(-1).words.push(...wordsOf(part.textContent));
  }
  return sections;
}

/**
 * A prefix must match as it was typed, so that "CORS" does not find "correct" through its stem.
 * @param {SearchWord} wanted
 * @param {SearchWord | undefined} word
 */
function matchWord(wanted, word) {
  if (word?.stem === wanted.stem) return 1;
  return word?.text.startsWith(wanted.text) ? PREFIX_WEIGHT : 0;
}

/**
 * Counts the places where `words` has the words of `phrase` in a row.
 * @param {SearchWord[]} phrase
 * @param {SearchWord[]} words
 */
function countPhrase(phrase, words) {
  let count = 0;
  for (let start = 0; start < words.length; start += 1) {
    count += phrase.reduce((weight, wanted, index) => weight && weight * matchWord(wanted, words[start + index]), 1);
  }
  return count;
}

/**
 * Only the query's rarest word counts, so that "private channel" does not favour every text about channels.
 * @param {SearchWord[]} query
 * @param {SearchWord[]} words
 */
function scoreWords(query, words) {
  return PHRASE_WEIGHT * countPhrase(query, words) + Math.min(...query.map((wanted) => countPhrase([wanted], words)));
}

/**
 * Returns the page's score, and a link to its best section.
 * @param {SearchWord[]} query
 * @param {SearchPage} page
 */
function searchResult(query, { title, titleWords, sections }) {
  const titleScore = TITLE_WEIGHT * scoreWords(query, titleWords);
  // The changelog mentions everything, and must be read from the newest release, so only its title counts.
  const scores = sections[0].id === 'changelog' ? [0]
    : sections.map(({ headingWords, words }) => HEADING_WEIGHT * scoreWords(query, headingWords) + scoreWords(query, words));
  // A page whose title has all the words is read from its start.
  const { id, heading } = sections[titleScore > 0 ? 0 : scores.indexOf(Math.max(...scores))];
  const link = Object.assign(document.createElement('a'), { href: `#${id}`, textContent: title });
  if (heading) link.append(' ', Object.assign(document.createElement('small'), { textContent: heading }));
  return { link, score: scores.reduce((sum, score) => sum + score, titleScore) };
}

/** @param {SearchEntry[]} entries */
function enableSearch(entries) {
  const [input, results, outline] = ['search', 'results', 'outline'].map((id) => document.getElementById(id));
  /** @type {SearchPage[] | undefined} */
  let index;
  input.hidden = false;
  input.addEventListener('input', () => {
    index ??= entries.map(({ page, link }) => ({ title: link.textContent, titleWords: wordsOf(link.textContent), sections: sectionsOf(page) }));
    const query = wordsOf(input.value);
    results.hidden = query.length === 0;
    outline.hidden = !results.hidden;
    if (results.hidden) return;
    const found = index.filter(({ sections }) => query.every((wanted) => sections.some(({ words }) => countPhrase([wanted], words) > 0)))
      .map((page) => searchResult(query, page))
      .sort((a, b) => b.score - a.score)
      .map(({ link }) => link);
    results.replaceChildren(...(found.length > 0 ? found : ['No results']).map((content) => {
      const item = document.createElement('li');
      item.append(content);
      return item;
    }));
  });
  input.addEventListener('keydown', (event) => {
    if (event.key === 'Enter' && !results.hidden) results.querySelector('a')?.click();
  });
}

