// Lets a chat be `ready` while it still has the error of an earlier turn. Pages commonly disable their input for any other status.
//
// The SDK's public methods change the status and the error only together, so this uses its protected method `setStatus`.

/** @import { SyncedChat } from './types.js' */

/** @type {WeakSet<SyncedChat>} */
const adapted = new WeakSet();

/** A chat without `setStatus` loses its error, which it has already passed to `onError`. @param {SyncedChat & { setStatus?: (state: { status: string, error?: Error }) => void }} chat */
export function makeReady(chat) {
  const { clearError } = chat;
  if (!chat.setStatus) return chat.clearError?.();
  if (!adapted.has(chat)) {
    adapted.add(chat);
    // The SDK's `clearError` does nothing unless the status is `error`.
    chat.clearError = () => {
      if (chat.status === 'ready' && chat.error) chat.setStatus?.({ status: 'error', error: chat.error });
      clearError?.call(chat);
    };
  }
  chat.setStatus({ status: 'ready', error: chat.error });
}
