// Signs tokens for users, and verifies the requests that wrs sends to a backend.
import { createHmac, timingSafeEqual } from 'node:crypto';
import { toJson } from '../src/json.js';
import { createEvent, parseEvent, parseTask } from './events.js';
import { readOptions } from './options.js';
import { toId, toList } from './values.js';

/** @import { AuthorizeRequest, Id, SignedRequest, TokenOptions } from './types.js' */

const CLOCK_TOLERANCE_SECONDS = 300;

export class SignatureError extends Error {
  name = 'SignatureError';
}

/** @param {string} secret @param {Id} user @param {TokenOptions} options */
export function signToken(secret, user, options = {}) {
  const { ttl = 300, receive, send, info, claims } = readOptions('signToken', options);
  if (!secret) throw new TypeError('The secret is empty.');
  const now = Math.floor(Date.now() / 1000);
  const given = Object.entries({ receive, send, info }).filter(([, value]) => value !== undefined);
  const inClaims = /** @type {{}} */ (claims?.wrs ?? {});
  // A token without a list gets all that the rules allow, so no list may be dropped here.
  const [twice] = given.find(([key]) => key !== 'info' && key in inClaims) ?? [];
  if (twice) throw new TypeError(`Pass ${twice} as an option or in the claim wrs, but not in both.`);
  const own = given.length ? { wrs: { ...inClaims, ...Object.fromEntries(given) } } : {};
  if (!given.length && JSON.stringify(claims?.wrs) === '{}') {
    throw new TypeError(
      'The claim wrs is empty. To grant nothing, pass receive: []. To apply the rules, leave it out.',
    );
  }
  // A rule such as `if = { sub = 1 }` matches only a number.
  const sub = Number.isSafeInteger(user) ? user : toId('user', user);
  const parts = [
    { alg: 'HS256', typ: 'JWT' },
    { sub, iat: now, exp: now + Math.round(ttl), ...claims, ...own },
  ];
  const signed = parts.map((part) => Buffer.from(toJson(part)).toString('base64url')).join('.');
  return `${signed}.${createHmac('sha256', secret).update(signed).digest('base64url')}`;
}

/** @param {SignedRequest} request */
export function verifySignature(...[secret, headers, body]) {
  const key = Buffer.from(secret?.replace(/^whsec_/, '') ?? '', 'base64');
  if (!key.length) throw new TypeError('The secret is empty.');
  if (typeof body !== 'string' && !ArrayBuffer.isView(body)) {
    throw new TypeError('Pass the body as it arrived, not as parsed JSON.');
  }
  const entries = Symbol.iterator in headers ? [.../** @type {Headers} */ (headers)] : Object.entries(headers);
  const values = new Map(entries.map(([name, value]) => [name.toLowerCase(), String(value)]));
  const [id, timestamp, signatures] = ['id', 'timestamp', 'signature'].map(
    (name) => values.get(`webhook-${name}`) ?? '',
  );
  const expected = Buffer.from(
    `v1,${createHmac('sha256', key).update(`${id}.${timestamp}.`).update(body).digest('base64')}`,
  );
  const candidates = signatures.split(' ').map((signature) => Buffer.from(signature));
  if (!candidates.some((candidate) => candidate.length === expected.length && timingSafeEqual(candidate, expected))) {
    throw new SignatureError('The signature is missing or wrong.');
  }
  if (!(Math.abs(Date.now() / 1000 - Number(timestamp)) <= CLOCK_TOLERANCE_SECONDS)) {
    throw new SignatureError('The request is too old, or a clock is wrong.');
  }
}

/** @param {SignedRequest} request @param {string[]} types */
function verified([secret, headers, body], types) {
  verifySignature(secret, headers, body);
  try {
    const request = JSON.parse(typeof body === 'string' ? body : new TextDecoder().decode(body));
    if (types.includes(request.type) && request.data) return request;
  } catch {
    /* Reported below. */
  }
  throw new SignatureError(`Expected a JSON request of the type ${types.join(' or ')}.`);
}

/** @param {SignedRequest} request */
export function verifyWebhook(...request) {
  const { type, data } = verified(request, ['message', 'messages', 'gap', 'closed']);
  if (type === 'gap' || type === 'closed') return [createEvent(type, { cursor: data.cursor, lost: data.lost ?? null })];
  return [data].flat().map(parseEvent);
}

/** @param {SignedRequest} request */
export function verifyTask(...request) {
  return parseTask(verified(request, ['task']).data, new AbortController());
}

/** @param {SignedRequest} request @returns {AuthorizeRequest} */
export function verifyAuthorize(...request) {
  const { user, claims, channels } = verified(request, ['authorize']).data;
  return {
    user,
    claims,
    channels,
    grant(granted, may = ['receive', 'send']) {
      const [allowed, rights] = [new Set(toList('channels', granted)), toList('may', may)];
      return {
        may: Object.fromEntries(
          channels
            .filter((/** @type {string} */ channel) => allowed.has(channel))
            .map((/** @type {string} */ channel) => [channel, rights]),
        ),
      };
    },
  };
}
