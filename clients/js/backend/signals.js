// Turns SIGINT and SIGTERM into a request to stop a worker, and ends a process that outlives its stopped or stuck worker.
import { constants } from 'node:os';
import { startTimer } from './clock.js';
import { warn } from './http.js';

/** @type {NodeJS.Signals[]} */
const SIGNALS = ['SIGINT', 'SIGTERM'];
// Under npm or timeout, one Ctrl-C arrives twice: through the process group, and forwarded by the parent.
const REPEAT_WINDOW_MS = 500;
// How long the code after `work` has to clean up.
const CLEANUP_SECONDS = 10;

/** How many workers of this process stop at a signal. */
let workers = 0;
/** A `once` listener of the program is gone after its signal, but the program still decides when to exit. */
let hasProgramTakenSignal = false;

/** If the program has listeners of its own, it decides when to exit. @param {NodeJS.Signals} signal */
const hasOwnListener = (signal) => process.listeners(signal).some((listener) => !('isWorker' in listener));

/** Does not keep the process alive. @param {() => void} callback */
const afterCleanup = (callback) => startTimer(CLEANUP_SECONDS, callback, { ref: false });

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
    if (hasOwnListener(signal)) hasProgramTakenSignal = true;
    else taken = signal;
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
    if (taken && workers === 0) afterCleanup(endProcess.bind(null, taken));
  }
}

/** Without a worker, the signal would have ended the process despite its servers, connections and timers. @param {NodeJS.Signals} signal */
function endProcess(signal) {
  if (workers > 0) return;
  warn(
    `The process is ended by ${signal}, because it still runs ${CLEANUP_SECONDS} seconds after its worker has stopped.`,
  );
  try {
    process.kill(process.pid, signal);
  } catch {
    // Deno refuses that without `--allow-run`.
  }
  // The first process of a container ignores a signal that it does not handle.
  if (!process.listenerCount(signal)) process.exit(128 + constants.signals[signal]);
}

/**
 * Call it when a worker starts, because a `once` listener is gone after its signal. Call the result when the worker has ended.
 * A stuck handler keeps its task for as long as the process lives, and a program that catches the error may live forever.
 * @param {() => boolean} isStuck
 */
export function prepareForcedExit(isStuck) {
  const hadOwnListener = SIGNALS.some(hasOwnListener);
  return () => {
    if (hadOwnListener || hasProgramTakenSignal || !isStuck()) return;
    afterCleanup(() => {
      if (SIGNALS.some(hasOwnListener) || !isStuck()) return;
      warn(
        `The process exits, because a handler is still stuck ${CLEANUP_SECONDS} seconds after its worker has ended.`,
      );
      process.exit(1);
    });
  };
}
