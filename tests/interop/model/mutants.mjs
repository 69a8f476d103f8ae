// Faults that are put into the product on purpose, to show that the model test notices them.

import { randomBytes } from 'node:crypto';
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';

const PUBLISHER = /~[\w-]{22}(?=\.\d+\.\d+)/g;

/** Gives each attempt another publisher, so the server never finds a record. */
function hideRecords(request) {
  const replace = (text) => text.replace(PUBLISHER, () => `~${randomBytes(16).toString('base64url')}`);
  request.text = replace(request.text);
  if (request.headers['idempotency-key']) request.headers['idempotency-key'] = replace(request.headers['idempotency-key']);
}

/**
 * A mutant changes the requests at the gates, or has `edits` for a copy of the clients: a file, its text, and the replacement.
 * Only a violation of one of its `rules` counts as noticing it.
 */
export const MUTANTS = {
  'record-lookup': { rules: ['stored-once'], tamper: hideRecords },
  'index-check': {
    rules: ['done-is-whole', 'one-writer'],
    edits: [['js/stream/outputs.js', 'if (sequence.index > expected) output.isIncomplete = true;', '']],
  },
  'view-cursor': {
    rules: ['delivered-once', 'delivered-or-gap'],
    edits: [['js/store/subscriber.js', 'this.#shared?.remove(this);', 'this.#shared?.remove(this); this.#cursor = null; this.#hasStarted = false;']],
  },
  'ack-results': {
    rules: ['ack-confirmed'],
    edits: [['js/backend/slots.js', "!== 'ok');\n      else this.#separateAcksUntil = now() + SEPARATE_ACKS_MS;", "!== 'ok');\n      else unconfirmed = [];"]],
  },
  'slot-count': {
    rules: ['leases-fit-slots'],
    edits: [['js/backend/slots.js', 'this.#concurrency - this.#running - ', 'this.#concurrency - ']],
  },
  'user-check': {
    rules: ['same-user'],
    edits: [
      ['js/src/connect/authenticator.js', 'subject && subject !== this.#subject', 'false'],
      ['js/src/connect/authenticator.js', "code === 'other-user' || (target.user && user !== target.user)", 'false'],
    ],
  },
};

/** Returns the directory of the clients to test, and the function that changes requests. */
export function applyMutant(name, clients) {
  const { edits, tamper } = MUTANTS[name] ?? {};
  return edits ? { directory: editedCopy(name, clients, edits) } : { directory: clients, tamper };
}

/** Returns the directory of a copy of the clients with the edits of a mutant. */
export function editedCopy(name, clients, edits) {
  const directory = mkdtempSync(join(tmpdir(), 'wrs-mutant-'));
  process.on('exit', () => rmSync(directory, { recursive: true, force: true }));
  cpSync(clients, directory, { recursive: true, filter: (path) => basename(path) !== 'node_modules' });
  for (const [file, text, replacement] of edits) {
    const parts = readFileSync(join(directory, file), 'utf8').split(text);
    if (parts.length !== 2) throw new Error(`Update the mutant ${name}: ${file} must have this text once: ${text}`);
    writeFileSync(join(directory, file), parts.join(replacement));
  }
  return directory;
}
