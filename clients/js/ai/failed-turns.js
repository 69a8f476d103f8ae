// The SDK recovers from an error by removing the failed messages with `setMessages`. A tab and the route tell that from hiding in the same way.

/** @import { UIMessage } from 'ai' */

/**
 * Returns the messages that a page has removed from the failed turns at the end. The page must have seen the current revision.
 * @param {UIMessage[]} messages @param {string[]} failedIds The messages of the turns that have failed. @param {string[]} droppedIds What the page has shown, and no longer holds.
 */
export function removedByPage(messages, failedIds, droppedIds) {
  let start = messages.length;
  for (let index = messages.length - 1; index >= 0; index--) {
    if (messages[index].role !== 'user') continue;
    if (!failedIds.includes(messages[index].id)) break;
    start = index;
  }
  const dropped = new Set(droppedIds);
  // A page that has also dropped the message before those turns is hiding a part of the conversation.
  if (start > 0 && dropped.has(messages[start - 1].id)) return [];
  return messages.slice(start).filter(({ id }) => dropped.has(id));
}
