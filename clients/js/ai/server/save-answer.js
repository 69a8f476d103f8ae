// Ends a turn with its answer, even if the store is down for a while or refuses that answer.
//
// A store's errors do not say which of the two has happened. So after a failure, the unchanged conversation is saved. If that fails too, the
// store is down, and the answer waits. If it succeeds time after time, the answer is at fault, and smaller versions are tried.
import { now, sleep, startTimer } from '../../backend/clock.js';
import { warn } from '../../backend/http.js';
import { REDUCTIONS, reduce } from './reduce.js';
import { failure } from './state.js';

/** @import { UIMessage } from 'ai' */
/** @import { Ending, State } from '../internal.js' */
/** @import { Row } from './row.js' */
/** @typedef {(state: State, stream: string, answer: UIMessage | undefined, ending: Ending) => State | null} Rule */

// A reduction cannot be undone, so the store must refuse the whole answer this often in a row. That takes about five seconds.
const REFUSALS_MAX = 7;
const PAUSE_SECONDS_MIN = 0.1;
const PAUSE_SECONDS_MAX = 2;
// A store that never responds must not keep a turn running. If it saves later, the version check makes that safe.
const UPDATE_SECONDS_MAX = 30;
const REDUCED = failure('The answer could not be saved completely.');

/** @param {Row} row @param {(state: State) => State | null} change */
function update(row, change) {
  return new Promise((resolve, reject) => {
    const cancelTimer = startTimer(UPDATE_SECONDS_MAX, () =>
      reject(new Error(`The store has not responded for ${UPDATE_SECONDS_MAX} seconds.`)),
    );
    row.update(change).then(resolve, reject).then(cancelTimer);
  });
}

/**
 * Applies `rule`, and returns how the turn has ended. Throws the store's error if it is still down after `outageSecondsMax`.
 * @param {Row} row @param {Rule} rule @param {{ stream: string, answer: UIMessage | undefined, ending: Ending }} result
 */
export async function saveAnswer(row, rule, { stream, answer, ending }, outageSecondsMax = 0) {
  const deadline = now() + outageSecondsMax * 1000;
  let refusals = 0;
  for (let failures = 0; ; failures++) {
    const reduction = refusals - REFUSALS_MAX;
    /** @param {State} state */
    const change = (state) => {
      if (reduction < 0) return rule(state, stream, answer, ending);
      // An answer that was taken from the stream meanwhile can be more complete than a reduced one.
      return state.stream === stream
        ? rule(state, stream, reduce(answer, state.messages, REDUCTIONS[reduction]), REDUCED)
        : null;
    };
    try {
      await update(row, change);
      return reduction < 0 ? ending : REDUCED;
    } catch (error) {
      const isRefusal =
        reduction < REDUCTIONS.length - 1 &&
        (await update(row, (state) => change(state) && state).then(
          () => true,
          () => false,
        ));
      if (!isRefusal && now() >= deadline) throw error;
      if (isRefusal) refusals++;
      else if (reduction < 0) refusals = 0;
      if (isRefusal && refusals >= REFUSALS_MAX) {
        warn(`The store refuses the answer in ${stream}, so less of it is saved.`, error);
      } else {
        if (failures === 0) warn(`The store has not saved the answer in ${stream}. Trying again.`, error);
        await sleep(Math.min(PAUSE_SECONDS_MIN * 2 ** failures, PAUSE_SECONDS_MAX));
      }
    }
  }
}
