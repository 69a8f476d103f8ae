// Remembers the transport that worked last, across reloads if possible, so that a blocked WebSocket does not delay every page.

const STORAGE_KEY = 'wrs.way';
const REMEMBER_MS = 30 * 60_000;

/** The transport's index and the time. This copy is used where `localStorage` is missing, blocked or full. */
let record = '';

/** @param {number} index */
export function preferTransport(index) {
  record = `${index} ${Date.now()}`;
  try {
    if (globalThis.document) localStorage.setItem(STORAGE_KEY, record);
  } catch {
    // The next page starts with a WebSocket again.
  }
}

/** The index of the transport to try first. */
export function preferredTransport() {
  try {
    if (globalThis.document) record ||= localStorage.getItem(STORAGE_KEY) ?? '';
  } catch {
    // Nothing is known about earlier pages.
  }
  return /^[012] /.test(record) && Date.now() - Number(record.slice(2)) < REMEMBER_MS ? Number(record[0]) : 0;
}
