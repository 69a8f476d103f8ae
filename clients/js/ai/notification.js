// The messages with which `chatRoute` announces changes on a user's channel.

/** @import { Message } from '../store/types.js' */

/** A message with this name carries the id of the chat that has changed. */
export const CHANGE_NAME = 'chat-changed';

/** Any other message, such as one from the application, can concern every chat. @param {Message<unknown>} message @param {string} chatId */
export const mayConcern = ({ name, data }, chatId) => name !== CHANGE_NAME || data === chatId;
