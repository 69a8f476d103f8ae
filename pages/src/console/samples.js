// The recent values of some metrics, from which charts are drawn.

export const WINDOW_MS = 5 * 60000;
/** A rate is not averaged over a longer pause, such as that of a hidden tab. */
export const GAP_MS = 20000;

/** @typedef {Map<string, number | null>} Values By metric. The name of a counter ends in `_total`, and null is an unknown value. */
/** @typedef {{ time: number, value: number | undefined }} Point */

export class Samples {
  /** @type {{ time: number, values: Values }[]} */
  #samples = [];

  /** @param {Values} values */
  add(values) {
    const time = Date.now();
    this.#samples = [...this.#samples.filter((sample) => sample.time > time - WINDOW_MS), { time, values }];
  }

  clear() {
    this.#samples = [];
  }

  lastTime() {
    return this.#samples.at(-1)?.time;
  }

  /**
   * The values of a gauge, or the increase per second of a counter.
   * @param {string} metric
   * @returns {Point[]}
   */
  series(metric) {
    if (!metric.endsWith('_total')) return this.#samples.map(({ time, values }) => ({ time, value: values.get(metric) ?? undefined }));
    return this.#samples.map(({ time, values }, index) => {
      const before = this.#samples[index - 1];
      if (!before || time <= before.time || time - before.time > GAP_MS) return { time, value: undefined };
      // A counter with labels is absent until its first increase, and a counter falls when its node restarts.
      const [from = 0, to = 0] = [before.values.get(metric), values.get(metric)];
      return { time, value: from === null || to === null || to < from ? undefined : (to - from) / (time - before.time) * 1000 };
    });
  }
}
