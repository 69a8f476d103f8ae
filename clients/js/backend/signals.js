// Turns SIGINT and SIGTERM into a request to stop a worker.
import { constants } from 'node:os';

/** @type {NodeJS.Signals[]} */
const SIGNALS = ['SIGINT', 'SIGTERM'];
// Under npm or timeout, one Ctrl-C arrives twice: through the process group, and forwarded by the parent.
const REPEAT_WINDOW_MS = 500;
// How long the code after `work` has to clean up.
const CLEANUP_MS = 2000;

/** How many workers of this process stop at a signal. */
let workers = 0;

/**
 * The first signal aborts the argument of `run`. A later one has its default effect, and ends the process.
 * @param {(stop: AbortSignal) => Promise<void>} run
 */
export async function untilSignal(run) {
  const controller = new AbortController();
  /** @type {NodeJS.Signals | undefined} */
  let taken;
  const stopListening = () => {
    for (const signal of SIGNALS) process.off(signal, onSignal);
  };
  /** @param {NodeJS.Signals} signal */
  function onSignal(signal) {
    if (controller.signal.aborted) return;
    // If the program has listeners of its own, it decides when to exit.
    if (process.listeners(signal).every((listener) => 'isWorker' in listener)) taken = signal;
    setTimeout(stopListening, REPEAT_WINDOW_MS).unref();
    controller.abort();
  }
  onSignal.isWorker = true;
  // First in line, because a `once` listener is gone after its call.
  for (const signal of SIGNALS) process.prependListener(signal, onSignal);
  workers += 1;
  try {
    await run(controller.signal);
  } finally {
    workers -= 1;
    if (!controller.signal.aborted) stopListening();
    if (taken && workers === 0) setTimeout(endProcess, CLEANUP_MS, taken).unref();
  }
}

/** Without a worker, the signal would have ended the process despite its servers, connections and timers. @param {NodeJS.Signals} signal */
function endProcess(signal) {
  if (workers > 0) return;
  process.kill(process.pid, signal);
  // The first process of a container ignores a signal that it does not handle.
  if (!process.listenerCount(signal)) process.exit(128 + constants.signals[signal]);
}
