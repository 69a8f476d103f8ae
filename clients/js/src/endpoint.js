// URLs and tokens. URLs are handled as strings, because the properties of React Native's `URL` cannot be assigned.

/** @import { Emit, Endpoint, Urls } from './internal.js' */

/**
 * Removes the line breaks and quotes that a token gets from a file or a response. No token contains whitespace.
 * @param {string | null | undefined} token
 */
export const cleanToken = (token) =>
  token
    ? String(token)
        .replace(/\s/g, '')
        .replace(/^(["'])(.*)\1$/, '$2')
    : null;

/** @param {Urls} urls @param {import('../wrs.d.ts').Options} [options] @returns {Endpoint[]} */
export const endpointsOf = (urls, { token, echo } = {}) =>
  [urls].flat().map((url) => {
    const { href } = new URL(String(url), globalThis.location?.href);
    const [, origin = href, path = '', search] = /^([^/]*\/\/[^/?#]*)([^?#]*)\??([^#]*)/.exec(href) ?? [];
    const query = new URLSearchParams(search);
    const urlToken = query.get('token');
    query.delete('token');
    if (echo === false) query.set('echo', 'false');
    return {
      base: origin.replace(/^ws/, 'http') + path.replace(/\/(connect)?\/?$/, ''),
      query: String(query),
      token: cleanToken(token ?? urlToken),
    };
  });

/** Builds the URL of a request. An array repeats its parameter. @param {Endpoint} endpoint @param {string} path @param {Record<string, string | number | string[]>} [parameters] */
export function urlOf({ base, query }, path, parameters = {}) {
  const merged = new URLSearchParams(query);
  for (const [name, values] of Object.entries(parameters)) {
    merged.delete(name);
    for (const value of [values].flat()) merged.append(name, /** @type {string} */ (value));
  }
  return `${base}/${path}?${merged}`.replace(/\?$/, '');
}

/** Opens a WebSocket. The token is sent as a subprotocol, so that it stays out of logs. @param {string} url @param {string | null} token @param {Emit} emit @param {string} [protocol] */
export function openSocket(url, token, emit, protocol) {
  // The constructor throws for such a subprotocol, and the next transport starts.
  if (/[^\w!#$%&'*+.^`|~-]/.test(token ?? '')) {
    emit('warning', { message: 'The token has a character that a WebSocket cannot send.' });
  }
  // The server must repeat one subprotocol in its response, and a large token would not fit into a proxy's buffer.
  const protocols = token ? [protocol ?? 'wrs', `wrs.token.${token}`] : [protocol ?? []].flat();
  const socket = new WebSocket(url.replace(/^http/, 'ws'), protocols);
  // The package `ws` throws an error that has no listener, which would end the process. The `close` event reports the failure.
  socket.onerror = () => {};
  return socket;
}
