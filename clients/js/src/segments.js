// Keeps an application's text from changing the route or the channel of a request.
//
// Percent-encoding is not enough, because URL parsers resolve dots, and some proxies decode a path before they forward it.

/** @typedef {new (message: string) => Error} Refusal */

// What separates the parts of a URL or of a list of channels, and control characters. No name, id or cursor has them.
const NOT_ONE_SEGMENT = /^\.{0,2}$|[/\\%?#,;]|[^ -~\xa0-\uffff]/;
// An empty or dot segment, or an encoded slash or control character. Some proxies decode twice, or ignore what follows a semicolon.
const AMBIGUOUS_PATH = /\/(\.|%(25)*2e){0,2}([/;]|%3b|$)|%(25)*(2f|5c|[01])|[\\#]| $|[^ -~\xa0-\uffff]/i;

// A name has at most 200 bytes, and a namespace and a colon take at least two.
const SEGMENT_LENGTH_MAX = 198;

/** Escapes an id. clients/segments.json has the cases, which the server and the Python package share. @param {string | number} id */
export function segment(id) {
  const text = Number.isSafeInteger(id) ? String(id) : id;
  // UTF-8 would turn all lone surrogates into the same character.
  if (typeof text !== 'string' || !/^[^\ud800-\udfff]+$/u.test(text)) {
    throw new TypeError('An id must be an integer, or a non-empty string of valid Unicode.');
  }
  const escaped = text.replace(/[^\w.@|=+~-]/gu, (character) =>
    encodeURIComponent(character)
      .replace(/^[^%]/, (kept) => `%${kept.charCodeAt(0).toString(16).toUpperCase()}`)
      .replace(/%/g, '!'),
  );
  if (escaped.length > SEGMENT_LENGTH_MAX) throw new RangeError('The id is too long for a channel name.');
  return escaped;
}

/** Returns a name, an id or a cursor, or throws. The error does not repeat it, because it may be a secret. @param {unknown} text @param {Refusal} Refusal */
export function checkSegment(text, Refusal = TypeError) {
  const fault = typeof text === 'string' ? JSON.stringify(NOT_ONE_SEGMENT.exec(text)?.[0]) : typeof text;
  if (fault) throw new Refusal(`A name, id or cursor must be one path segment. Found ${fault}.`);
  return /** @type {string} */ (text);
}

/** Throws if a URL parser or a proxy could take an encoded path for another. @param {string} path Has no query. @param {Refusal} Refusal */
export function checkPath(path, Refusal = TypeError) {
  const fault = JSON.stringify(AMBIGUOUS_PATH.exec(path)?.[0]);
  if (fault) throw new Refusal(`Each name, id or cursor in a path must be one segment. Found ${fault}.`);
}

/** Checks the name in the URL of a channel before a parser resolves it. What precedes `channels` may be relative. @param {unknown} url */
export function checkChannelUrl(url) {
  const path = /(?:^|\/)channels?(\/[^?]*?)(\/connect)?\/?(\?|$)/.exec(String(url).trim())?.[1];
  if (!path) return;
  checkPath(path);
  // A proxy's own prefix can have a segment `channels` too.
  checkSegment(decodeURIComponent(path.replace(/^(.*\/channels?)?[/]/, '')));
}
