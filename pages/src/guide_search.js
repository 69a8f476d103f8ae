// Full-text search of the manual. It ranks sections with BM25 (Robertson and Zaragoza, "The Probabilistic Relevance Framework"), so a rare
// word counts more than a common one, and a section need not have every word of a question. A section's text, its heading, its page's title
// and the texts of the links to it are scored separately, and the sum is weighted by the part of the manual. The specification's
// sections always follow those of the manual, whatever their score. The name of an error code, a setting or a metric finds its row first.

const PART_WEIGHTS = { Learn: 1.3, Guides: 1, Reference: 1, Specification: 1 };
const HEADING_WEIGHT = 2.6;
// The share of a heading's score that depends on how much of the heading the query covers.
const COVERAGE_WEIGHT = 0.6;
const TITLE_WEIGHT = 1;
const LINK_WEIGHT = 1;
// For a word in a code sample.
const CODE_WEIGHT = 0.25;
// For the paragraph, list item or table row that has most of the query.
const PASSAGE_WEIGHT = 0.6;
// For two neighboring words of the query in a row.
const PAIR_WEIGHT = 0.4;
// For a word that only starts with a word of the query.
const PREFIX_WEIGHT = 0.3;
// For another form of a word, such as "tested" for "test".
const STEM_WEIGHT = 0.85;
// For one of the `WEAK_WORDS`.
const WEAK_WEIGHT = 0.4;
// A word that the manual hardly uses is often only the reader's way to say something else, so it must not outweigh the others.
const RARITY_MAX = 3;
// BM25's k1 and b: how soon repetitions stop counting, and how much less they count in a long section.
const SATURATION = 1.2;
const LENGTH_PENALTY = 0.75;
const RESULTS_MAX = 20;
// In addition to `RESULTS_MAX`.
const SPECIFICATION_RESULTS_MAX = 3;
const RESULTS_PER_PAGE_MAX = 2;

// The words that make a sentence of a question, and say nothing about its topic.
const STOP_WORDS = new Set(`a about am an and any anything are as at be been being but by can could did do does doesn don for from had has have how i if
  in into is isn it its me my need of on or our s should so some someone something t that the their them there these they this to ve want was way we
  were what when where which while why will with would you your`.split(/\s+/));
// They are common in questions on any topic, but can be a part of a heading.
const WEAK_WORDS = new Set(`able allow difference enable find get give go happen just know let make many mean much one possible put run see set
  support up use using work works`.split(/\s+/));
// The stems that no rule gives: words that only look like plurals, and irregular verbs.
const IRREGULAR_STEMS = new Map(Object.entries({
  https: 'https', cors: 'cors', nats: 'nats', news: 'news', sent: 'send', kept: 'keep', lost: 'los', left: 'leav', built: 'build', written: 'writ',
}));
// Spellings that count as one word, in the manual and in a query. Otherwise "log in" would be a search for logs.
const SPELLINGS = [[/\b(log|sign)(s|g?ed|g?ing)?[ -]?in\b/g, 'login'], [/\b(log|sign)(s|g?ed|g?ing)?[ -]?out\b/g, 'logout'], [/\blicence/g, 'license']];
// What a query may call something that the manual has another term for.
const SYNONYMS = [
  [/\b(urgent|important)( (job|task)s?)?\b|\b(jump|skip)\w* the (queue|line)\b/g, 'priority'],
  [/\b(golang|csharp|dotnet)\b/g, 'clients in other languages'],
  [/\bk8s\b/g, 'kubernetes'],
  [/\bpostgres\b/g, 'postgresql'],
];
// The first column of these tables has the names that people paste from an error message or a configuration.
const NAMED_ROWS = ':is(#errors, #settings, #metrics) tr[id]';

/**
 * @typedef {object} SearchEntry
 * @property {HTMLElement} page
 * @property {string} title
 */
/**
 * @typedef {object} SearchWord
 * @property {string} text In lower case.
 * @property {string} stem The same for "expire", "expires" and "expired".
 */
/**
 * @typedef {object} SearchPassage A paragraph, a list item, a table row or a code sample.
 * @property {SearchWord[]} words
 * @property {number} weight
 * @property {Element} [element]
 */
/**
 * @typedef {object} SearchSection
 * @property {string} id
 * @property {keyof typeof PART_WEIGHTS} part
 * @property {string} title The title of its page.
 * @property {string} heading Empty for a page's introduction.
 * @property {SearchWord[]} titleWords
 * @property {SearchWord[]} headingWords Those of the title for an introduction.
 * @property {SearchWord[]} linkWords Those of all links that lead to it.
 * @property {SearchPassage[]} passages
 */
/**
 * @typedef {object} SearchResult
 * @property {SearchSection} section
 * @property {Element} [row] The table row to show instead of the section's start.
 * @property {string} [name] The name in that row that was searched for.
 */
/**
 * @typedef {object} SearchTerm A word of the query.
 * @property {SearchWord} word
 * @property {number} rarity Its inverse document frequency, which is its weight.
 */

/** @param {string} word */
function stemOf(word) {
  return IRREGULAR_STEMS.get(word) ?? word
    .replace(/(?<=..)ie[sd]$/, 'y')
    .replace(/(?<=..[^isu])s$/, '')
    .replace(/(?<=[aeiouy].*)(?<=.{3})(ing|(?<!e)ed)$|(?<=.{5})(ation|ion|ment|ly)$/, '')
    .replace(/(?<=.{5})(ate?|y)$|(?<=.{3})e$/, '')
    .replace(/(?<=..)([^aeiousz\d])\1$/, '$1');
}

/**
 * @param {string} text
 * @param {[RegExp, string][]} replacements
 */
function replaceAll(text, replacements) {
  return replacements.reduce((result, [pattern, word]) => result.replace(pattern, word), text.toLowerCase());
}

/**
 * @param {string} text
 * @returns {SearchWord[]}
 */
function wordsOf(text) {
  const words = replaceAll(text, SPELLINGS).match(/[a-z]+|\d+/g) ?? [];
  return words.filter((word) => !STOP_WORDS.has(word)).map((word) => ({ text: word, stem: stemOf(word) }));
}

/**
 * @param {Element} element A block of a page.
 * @returns {SearchPassage[]}
 */
function passagesOf(element) {
  // Nothing separates the texts of a table's cells, or an example from its button.
  const parts = [...element.querySelectorAll('tr, li, :scope > pre')];
  return (parts.length > 0 ? parts : [element]).map((part) => {
    const text = part.matches('tr') ? [...part.children].map((cell) => cell.textContent).join(' ') : part.textContent;
    return { words: wordsOf(text), weight: part.matches('pre') ? CODE_WEIGHT : 1, element: part };
  });
}

/**
 * Splits a page at its headings.
 * @param {SearchEntry} entry
 * @returns {SearchSection[]}
 */
function sectionsOf({ page, title }) {
  const titleWords = wordsOf(title);
  const ofPage = { part: page.dataset.part, title, titleWords };
  const sections = [{ ...ofPage, id: page.id, heading: '', headingWords: titleWords, linkWords: [], passages: [{ words: titleWords, weight: 1 }] }];
  // The notes on releases mention everything, and must be read in order, so only their titles count.
  if (page.id === 'changelog' || page.id === 'upgrading') return sections;
  for (const element of page.querySelectorAll(':scope > :not(h1, .next)')) {
    if (element.matches('h2, h3')) {
      // A heading ends with the link to itself.
      const heading = element.textContent.replace(/#$/, '');
      sections.push({ ...ofPage, id: element.id, heading, headingWords: wordsOf(heading), linkWords: [], passages: [] });
    }
    sections.at(-1).passages.push(...passagesOf(element));
  }
  return sections;
}

/** @param {SearchEntry[]} entries */
function buildIndex(entries) {
  const sections = new Map(entries.flatMap(sectionsOf).map((section) => [section.id, section]));
  for (const link of document.querySelectorAll('.page > :not(.next) a[href^="#"]:not(.anchor)')) {
    sections.get(link.hash.slice(1))?.linkWords.push(...wordsOf(link.textContent));
  }
  return [...sections.values()];
}

/**
 * A prefix must match as it was typed, so that "rating" does not find "ratio" through its stem.
 * @param {SearchWord} wanted
 * @param {SearchWord} word
 */
function matchWord(wanted, word) {
  if (word.stem === wanted.stem) return word.text === wanted.text ? 1 : STEM_WEIGHT;
  return word.text.startsWith(wanted.text) ? PREFIX_WEIGHT : 0;
}

const sumOf = (items, value) => items.reduce((sum, item, index) => sum + value(item, index), 0);
const maxOf = (items, value) => items.reduce((max, item) => Math.max(max, value(item)), 0);
const lengthOf = (section) => sumOf(section.passages, ({ words }) => words.length);
const countOf = (term, words) => sumOf(words, (word) => matchWord(term.word, word));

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
  return covered && scorePresence(terms, words) * (1 - COVERAGE_WEIGHT + COVERAGE_WEIGHT * covered / words.length);
}

/**
 * @param {SearchTerm[]} terms
 * @param {SearchSection} section
 * @param {number} averageLength The words of an average section.
 */
function scoreSection(terms, section, averageLength) {
  const { part, titleWords, headingWords, linkWords, passages } = section;
  const halfWay = SATURATION * (1 - LENGTH_PENALTY + LENGTH_PENALTY * lengthOf(section) / averageLength);
  let [text, links, found] = [0, 0, 0];
  for (const term of terms) {
    const inText = sumOf(passages, ({ words, weight }) => weight * countOf(term, words));
    const inLinks = countOf(term, linkWords);
    text += term.rarity * inText * (SATURATION + 1) / (inText + halfWay);
    links += term.rarity * inLinks / (inLinks + SATURATION);
    found += term.rarity * Math.min(1, inText + inLinks + countOf(term, titleWords));
  }
  if (found === 0) return 0;
  const passage = maxOf(passages, ({ words, weight }) => (
    weight * (PASSAGE_WEIGHT * scorePresence(terms, words) + PAIR_WEIGHT * scorePairs(terms, words))
  ));
  // The title supplies the topic that a heading leaves out, as "Clustering" does for "Remove a node".
  const otherTerms = terms.filter((term) => countOf(term, headingWords) === 0);
  const headings = HEADING_WEIGHT * scoreHeading(terms, headingWords) + TITLE_WEIGHT * scorePresence(otherTerms, titleWords);
  // A section with all of the query ranks above one that has only some of its words, even many times.
  const share = found / sumOf(terms, (term) => term.rarity);
  return PART_WEIGHTS[part] * Math.sqrt(share) * (text + LINK_WEIGHT * links + passage + headings);
}

/**
 * Returns the manual's best sections for a query, and then those of the specification, each in descending order.
 * @param {SearchWord[]} query
 * @param {SearchSection[]} sections
 */
function rankSections(query, sections) {
  const terms = query.map((wanted) => {
    const found = sections.filter(({ passages }) => passages.some(({ words }) => words.some(({ stem }) => stem === wanted.stem))).length;
    const rarity = Math.min(RARITY_MAX, Math.log(1 + (sections.length - found + 0.5) / (found + 0.5)));
    return { word: wanted, rarity: WEAK_WORDS.has(wanted.text) ? WEAK_WEIGHT * rarity : rarity };
  });
  const averageLength = sumOf(sections, lengthOf) / sections.length;
  const scored = sections.map((section) => ({ section, score: scoreSection(terms, section, averageLength) }));
  const results = [];
  for (const { section } of scored.filter(({ score }) => score > 0).sort((a, b) => b.score - a.score)) {
    if (results.filter(({ title }) => title === section.title).length < RESULTS_PER_PAGE_MAX) results.push(section);
  }
  const inManual = results.filter(({ part }) => part !== 'Specification');
  const inSpecification = results.filter(({ part }) => part === 'Specification');
  return [...inManual.slice(0, RESULTS_MAX), ...inSpecification.slice(0, SPECIFICATION_RESULTS_MAX)];
}

/**
 * Finds the row that has the whole query, unless the section's heading or an earlier passage says why it was found.
 * @param {SearchWord[]} query
 * @param {SearchSection} section
 */
function matchingRow(query, { headingWords, passages }) {
  const isAmong = (words) => (wanted) => words.some((word) => matchWord(wanted, word) > 0);
  if (query.some(isAmong(headingWords))) return undefined;
  const element = passages.find(({ words }) => query.every(isAmong(words)))?.element;
  return element?.matches('tr[id]') ? element : undefined;
}

/**
 * Finds the rows of the error code, setting or metric with this name. A setting has a variable, flags, and keys like its flags.
 * @param {string} text
 * @param {SearchSection[]} sections
 * @returns {SearchResult[]}
 */
function namedRows(text, sections) {
  const keyOf = (name) => name.toLowerCase().replace(/^[\s"'`-]+|[\s"'`]+$/g, '');
  const found = [...document.querySelectorAll(NAMED_ROWS)].flatMap((row) => {
    // A word in capitals without an underscore stands for a flag's value.
    const names = [...row.cells[0].querySelectorAll('code')].flatMap((code) => code.textContent.split(/[ ,]+/)).filter((name) => /[a-z_]/.test(name));
    const name = names.find((one) => keyOf(one) === keyOf(text));
    return name ? [{ section: sections.find(({ passages }) => passages.some(({ element }) => element === row)), row, name }] : [];
  });
  // A row of its own precedes one that lists the name among others.
  return found.sort((a, b) => a.row.cells[0].textContent.length - b.row.cells[0].textContent.length);
}

/**
 * @param {string} text
 * @param {SearchSection[]} sections
 * @returns {SearchResult[]}
 */
function search(text, sections) {
  const query = wordsOf(replaceAll(text, SYNONYMS));
  const named = namedRows(text, sections);
  const ranked = rankSections(query, sections)
    .filter((section) => !named.some((result) => result.section === section))
    .map((section) => ({ section, row: matchingRow(query, section) }));
  // A setting's key can be a word with a page of its own, such as "schedules". Its row is then second.
  const isTopic = named[0]?.row.closest('#settings') && sections.some(({ id }) => stemOf(id) === stemOf(text.trim().toLowerCase()));
  return ranked.toSpliced(isTopic ? 1 : 0, 0, ...named);
}

/** @param {SearchResult} result */
function resultLink({ section: { id, part, title, heading }, row, name }) {
  const link = Object.assign(document.createElement('a'), { href: `#${row?.id ?? id}`, textContent: name ?? (heading || title) });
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
    sections ??= buildIndex(entries);
    results.hidden = wordsOf(input.value).length === 0;
    outline.hidden = !results.hidden;
    if (results.hidden) return;
    const found = search(input.value, sections).map(resultLink);
    results.replaceChildren(...(found.length > 0 ? found : ['No results']).map((content) => {
      const item = document.createElement('li');
      item.append(content);
      return item;
    }));
    results.scrollTop = 0;
  });
  input.addEventListener('keydown', (event) => {
    if (event.key === 'Enter' && !results.hidden) results.querySelector('a')?.click();
  });
}
