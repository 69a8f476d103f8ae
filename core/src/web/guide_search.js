// Full-text search of the manual. It ranks sections with BM25 (Robertson and Zaragoza, "The Probabilistic Relevance Framework"), so a rare
// word counts more than a common one, and a section need not have every word of a question. A section's heading, its page's title and its
// text are scored separately, and the sum is weighted by the part of the manual.

const PART_WEIGHTS = { Learn: 1.3, Guides: 1.05, Reference: 1 };
const HEADING_WEIGHT = 1.4;
const TITLE_WEIGHT = 0.5;
// For the paragraph, list item or table row that has most of the query.
const PASSAGE_WEIGHT = 0.6;
// For two neighboring words of the query in a row.
const PAIR_WEIGHT = 0.3;
// For a word that only starts with a word of the query.
const PREFIX_WEIGHT = 0.3;
// BM25's k1 and b: how soon repetitions stop counting, and how much less they count in a long section.
const SATURATION = 1.2;
const LENGTH_PENALTY = 0.6;
const RESULTS_MAX = 20;
const RESULTS_PER_PAGE_MAX = 2;

// The words that make a sentence of a question, and say nothing about its topic.
const STOP_WORDS = new Set(`a about am an and any anything are as at be been being but by can could did do does doesn don for from had has have how i if
  in into is isn it its me my need of on or our s should so some someone something t that the their them there these they this to ve want was way we
  were what when where which while why will with would you your`.split(/\s+/));
// Their last letter is not that of a plural.
const SINGULARS = new Set(['https', 'cors', 'nats', 'news']);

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
 * @property {keyof typeof PART_WEIGHTS} part
 * @property {string} title The title of its page.
 * @property {string} heading Empty for a page's introduction.
 * @property {SearchWord[]} titleWords
 * @property {SearchWord[]} headingWords Those of the title for an introduction.
 * @property {SearchWord[][]} passages
 */
/**
 * @typedef {object} SearchTerm A word of the query.
 * @property {SearchWord} word
 * @property {number} rarity Its inverse document frequency.
 */

/** @param {string} word */
function stemOf(word) {
  if (SINGULARS.has(word)) return word;
  return word
    .replace(/(?<=..)ie[sd]$/, 'y')
    .replace(/(?<=..[^isu])s$/, '')
    .replace(/(?<=[aeiouy].*)(?<=.{3})(ing|(?<!e)ed)$|(?<=.{5})(ation|ion|ment|ly)$/, '')
    .replace(/(?<=.{5})ate?$|(?<=.{3})e$/, '')
    .replace(/(?<=..)([^aeiousz\d])\1$/, '$1');
}

/**
 * @param {string} text
 * @returns {SearchWord[]}
 */
function wordsOf(text) {
  const words = text.toLowerCase().match(/[a-z]+|\d+/g) ?? [];
  return words.filter((word) => !STOP_WORDS.has(word)).map((word) => ({ text: word, stem: stemOf(word) }));
}

/**
 * Returns the texts of a list's items, of a table's rows, or of any other element as a whole.
 * @param {Element} element
 */
function passagesOf(element) {
  const parts = [...element.querySelectorAll('tr, li, :scope > pre')];
  // Nothing separates the texts of a table's cells, or an example from its button.
  return (parts.length > 0 ? parts : [element]).map((part) => (
    part.matches('tr') ? [...part.children].map((cell) => cell.textContent).join(' ') : part.textContent
  ));
}

/**
 * Splits a page at its headings.
 * @param {SearchEntry} entry
 * @returns {SearchSection[]}
 */
function sectionsOf({ page, link }) {
  const titleWords = wordsOf(link.textContent);
  const ofPage = { part: page.dataset.part, title: link.textContent, titleWords };
  const sections = [{ ...ofPage, id: page.id, heading: '', headingWords: titleWords, passages: [titleWords] }];
  // The changelog mentions everything, and must be read from the newest release, so only its title counts.
  if (page.id === 'changelog') return sections;
  for (const element of page.querySelectorAll(':scope > :not(h1, .next)')) {
    if (element.matches('h2, h3')) {
      // A heading ends with the link to itself.
      const heading = element.textContent.replace(/#$/, '');
      sections.push({ ...ofPage, id: element.id, heading, headingWords: wordsOf(heading), passages: [] });
    }
    sections.at(-1).passages.push(...passagesOf(element).map(wordsOf));
  }
  return sections;
}

/**
 * A prefix must match as it was typed, so that "rating" does not find "ratio" through its stem.
 * @param {SearchWord} wanted
 * @param {SearchWord} word
 */
function matchWord(wanted, word) {
  if (word.stem === wanted.stem) return 1;
  return word.text.startsWith(wanted.text) ? PREFIX_WEIGHT : 0;
}

const sumOf = (items, value) => items.reduce((sum, item, index) => sum + value(item, index), 0);
const maxOf = (items, value) => items.reduce((max, item) => Math.max(max, value(item)), 0);
const lengthOf = (section) => sumOf(section.passages, (words) => words.length);

/**
 * Adds up the rarities of the terms that `words` has, each of them once.
 * @param {SearchTerm[]} terms
 * @param {SearchWord[]} words
 */
function scorePresence(terms, words) {
  return sumOf(terms, (term) => term.rarity * maxOf(words, (word) => matchWord(term.word, word)));
}

/**
 * Adds up the rarities of the neighboring terms that `words` has in a row.
 * @param {SearchTerm[]} terms
 * @param {SearchWord[]} words
 */
function scorePairs(terms, words) {
  return sumOf(terms.slice(1), (second, index) => {
    const first = terms[index];
    const isInRow = words.some((word, at) => word.stem === first.word.stem && words[at + 1]?.stem === second.word.stem);
    return isInRow ? first.rarity + second.rarity : 0;
  });
}

/**
 * A heading counts most if the query covers all of it, so "publish" finds "Publish" before "Publish from the backend".
 * @param {SearchTerm[]} terms
 * @param {SearchWord[]} words
 */
function scoreHeading(terms, words) {
  const covered = sumOf(words, (word) => maxOf(terms, (term) => matchWord(term.word, word)));
  return covered && scorePresence(terms, words) * (1 + covered / words.length) / 2;
}

/**
 * @param {SearchTerm[]} terms
 * @param {SearchSection} section
 * @param {number} averageLength The words of an average section.
 */
function scoreSection(terms, section, averageLength) {
  const { part, titleWords, headingWords, passages } = section;
  const halfWay = SATURATION * (1 - LENGTH_PENALTY + LENGTH_PENALTY * lengthOf(section) / averageLength);
  const text = sumOf(terms, (term) => {
    const count = sumOf(passages, (words) => sumOf(words, (word) => matchWord(term.word, word)));
    return term.rarity * count * (SATURATION + 1) / (count + halfWay);
  });
  if (text === 0) return 0;
  const passage = maxOf(passages, (words) => PASSAGE_WEIGHT * scorePresence(terms, words) + PAIR_WEIGHT * scorePairs(terms, words));
  const headings = HEADING_WEIGHT * scoreHeading(terms, headingWords) + TITLE_WEIGHT * scoreHeading(terms, titleWords);
  return PART_WEIGHTS[part] * (text + passage + headings);
}

/**
 * Returns the best sections for a query, in descending order.
 * @param {SearchWord[]} query
 * @param {SearchSection[]} sections
 */
function rankSections(query, sections) {
  const terms = query.map((wanted) => {
    const found = sections.filter(({ passages }) => passages.some((words) => words.some(({ stem }) => stem === wanted.stem))).length;
    return { word: wanted, rarity: Math.log(1 + (sections.length - found + 0.5) / (found + 0.5)) };
  });
  const averageLength = sumOf(sections, lengthOf) / sections.length;
  const scored = sections.map((section) => ({ section, score: scoreSection(terms, section, averageLength) }));
  const results = [];
  for (const { section } of scored.filter(({ score }) => score > 0).sort((a, b) => b.score - a.score)) {
    if (results.filter(({ title }) => title === section.title).length < RESULTS_PER_PAGE_MAX) results.push(section);
  }
  return results.slice(0, RESULTS_MAX);
}

/** @param {SearchSection} section */
function resultLink({ id, part, title, heading }) {
  const link = Object.assign(document.createElement('a'), { href: `#${id}`, textContent: heading || title });
  link.append(' ', Object.assign(document.createElement('small'), { textContent: heading ? `${part} › ${title}` : part }));
  return link;
}

/** @param {SearchEntry[]} entries */
function enableSearch(entries) {
  const [input, results, outline] = ['search', 'results', 'outline'].map((id) => document.getElementById(id));
  /** @type {SearchSection[] | undefined} */
  let sections;
  input.hidden = false;
  input.addEventListener('input', () => {
    sections ??= entries.flatMap(sectionsOf);
    const query = wordsOf(input.value);
    results.hidden = query.length === 0;
    outline.hidden = !results.hidden;
    if (results.hidden) return;
    const found = rankSections(query, sections).map(resultLink);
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
