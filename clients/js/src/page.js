// The events of the page and the network that affect a connection. Outside a browser there are none.

/**
 * @param {object} listeners
 * @param {() => void} listeners.onWake The page has become visible.
 * @param {() => void} listeners.onOnline
 * @param {() => void} listeners.onOffline
 * @param {() => void} listeners.onSuspend The page enters the back/forward cache, where the browser would keep its connections alive.
 * @returns {() => void} Removes the listeners.
 */
export function watchPage({ onWake, onOnline, onOffline, onSuspend }) {
  let hasLeft = false;
  /** @type {[EventTarget | undefined, string, () => unknown][]} */
  const listeners = [
    [globalThis, 'online', onOnline],
    [globalThis, 'offline', onOffline],
    [
      globalThis,
      'pageshow',
      () => {
        hasLeft = false;
        onWake();
      },
    ],
    [
      globalThis,
      'pagehide',
      () => {
        hasLeft = true;
      },
    ],
    [globalThis.document, 'visibilitychange', () => document.hidden || onWake()],
    // This waits for `freeze`, because the application may still publish in its own `pagehide` listener.
    [globalThis.document, 'freeze', () => hasLeft && onSuspend()],
  ];
  for (const [target, type, listener] of listeners) target?.addEventListener?.(type, listener);
  return () => {
    for (const [target, type, listener] of listeners) target?.removeEventListener?.(type, listener);
  };
}
