// The SDK recovers from an error by removing the failed messages with `setMessages`. A tab and the route tell that from hiding in the same way.

/** @import { UIMessage } from 'ai' */

/**
 * Returns the messages of the failed turns at the end that a page has removed. The page must have shown all of `messages`.
 * @param {UIMessage[]} messages @param {string[]} failedIds The prompts whose last turn has failed. @param {string[]} heldIds What the page still holds.
 */
export function removedByPage(messages, failedIds, heldIds) {
  let start = messages.length;
  for (let index = messages.length - 1; index >= 0; index--) {
    if (messages[index].role !== 'user') continue;
    if (!failedIds.includes(messages[index].id)) break;
    start = index;
  }
  const held = new Set(heldIds);
  // A page that also lacks the message before those turns is hiding a part of the conversation.
  if (start > 0 && !held.has(messages[start - 1].id)) return [];
  return messages.slice(start).filter(({ id }) => !held.has(id));
}
