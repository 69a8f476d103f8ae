// Lets a load leave out the messages that a tab already has.
//
// Each load returns a digest, which the tab sends with its next one. The digest lists hashes of prefixes of the conversation, and the route
// skips the longest prefix that is unchanged. The hashes cover the content, so a row that the application has edited or deleted is noticed too.
import { createHash } from 'node:crypto';

/** @import { UIMessage } from 'ai' */

const HASH_LENGTH = 16;

/** Returns one hash per message, which also covers the messages before it. @param {UIMessage[]} messages */
function hashPrefixes(messages) {
  const hash = createHash('sha256');
  return messages.map((message) =>
    hash.update(JSON.stringify(message)).copy().digest('base64url').slice(0, HASH_LENGTH),
  );
}

/**
 * Returns how many leading messages the tab can keep, and the digest of `messages`.
 * @param {UIMessage[]} messages @param {string | null} tabDigest
 */
export function compareDigest(messages, tabDigest) {
  const hashes = hashPrefixes(messages);
  const known = new Set(tabDigest?.split('.'));
  // Changes are usually near the end, so the digest lists the prefixes that lack 0, 1, 3, 7, … messages. That keeps it short enough for a URL.
  const listed = [];
  for (let distance = 1; distance <= hashes.length; distance *= 2) listed.push(hashes[hashes.length - distance]);
  return { kept: hashes.findLastIndex((hash) => known.has(hash)) + 1, digest: listed.join('.') };
}
