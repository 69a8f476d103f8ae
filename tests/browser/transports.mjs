// Runs tests that are written once on each transport of `connect()`, and therefore of the store, the hooks and the chat.

import { before, describe } from 'node:test';
import { preferTransport } from '../../clients/js/src/preferred-transport.js';

const { WebSocket } = globalThis;

/**
 * Declares one suite per transport, and passes its name to `declare`. Clients in this process then use that transport, so the enclosing
 * suite must not be concurrent. A page also needs `useTransport`.
 */
export function describeOnTransports(name, options, declare) {
  for (const transport of ['websocket', 'sse']) {
    describe(`${name} over ${transport}`, options, () => {
      before(() => {
        globalThis.WebSocket = transport === 'websocket' ? WebSocket : undefined;
        // The client remembers the fallback of an earlier suite.
        preferTransport(0);
      });
      declare(transport);
    });
  }
}

/** Selects the transport of a Playwright page or context, before it navigates. */
export async function useTransport(page, transport) {
  if (transport !== 'websocket') await page.addInitScript(() => { delete globalThis.WebSocket; });
}
