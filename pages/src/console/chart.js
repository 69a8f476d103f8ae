// A line chart of metrics. The pointer or the arrow keys select a moment, whose values the legend shows.

import { html, svg, update } from './dom.js';
import { NONE, bytes, clock, compact } from './format.js';
import { GAP_MS, WINDOW_MS } from './samples.js';

const WIDTH = 1000;
const HEIGHT = 100;
/** The time axis starts this short and grows with the data. */
const MINUTE_MS = 60000;

/** @typedef {{ title: string, isBytes?: boolean, lines: Record<string, string> }} ChartOptions `lines` maps labels to metrics. */

/**
 * A round number of at least `value`, for the top of the axis.
 * @param {number} value
 * @param {number} base 1024 for bytes, otherwise 1000.
 */
function axisMaximum(value, base) {
  const unit = base ** Math.floor(Math.log(Math.max(1, value)) / Math.log(base));
  return unit * ([2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600].find((step) => step * unit >= value) ?? base);
}

/**
 * Splits points into runs without missing values.
 * @param {import('./samples.js').Point[]} points
 */
function runs(points) {
  /** @type {{ time: number, value: number }[][]} */
  const found = [[]];
  for (const [index, { time, value }] of points.entries()) {
    if (value === undefined || time - points[index - 1]?.time > GAP_MS) found.push([]);
    if (value !== undefined) found[found.length - 1].push({ time, value });
  }
  return found.filter((run) => run.length > 1);
}

/**
 * @param {import('./samples.js').Samples} samples
 * @param {ChartOptions} options
 */
export function chart(samples, { title, isBytes = false, lines }) {
  const format = isBytes ? bytes : compact;
  const legend = html('dl', { class: 'legend' });
  const scale = html('div', { class: 'scale', 'aria-hidden': 'true' });
  const axis = html('div', { class: 'axis', 'aria-hidden': 'true' });
  const drawing = svg('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' });
  const plot = html('div', { class: 'plot', tabindex: '0', role: 'slider', 'aria-label': `${title}: time`, 'aria-valuemin': '0' }, drawing);
  /** The times of the samples. @type {number[]} */
  let times = [];
  /** @type {number | undefined} */
  let selected;
  let [start, span] = [0, MINUTE_MS];

  function draw() {
    const data = Object.values(lines).map((metric) => samples.series(metric));
    times = data[0].map(({ time }) => time);
    const end = times.at(-1) ?? Date.now();
    span = Math.min(WINDOW_MS, Math.max(1, Math.ceil((end - (times[0] ?? end)) / MINUTE_MS)) * MINUTE_MS);
    start = end - span;
    const maximum = axisMaximum(Math.max(isBytes ? 1024 : 0, ...data.flat().map(({ value }) => value ?? 0)), isBytes ? 1024 : 1000);
    const x = (/** @type {number} */ time) => ((time - start) / span * WIDTH).toFixed(1);
    const y = (/** @type {number} */ value) => (HEIGHT - value / maximum * HEIGHT).toFixed(1);
    const shapes = data.flatMap((points, index) => runs(points).flatMap((run) => {
      const line = `M${run.map(({ time, value }) => `${x(time)} ${y(value)}`).join('L')}`;
      return [svg('path', { class: `area series-${index}`, d: `${line}V${HEIGHT}H${x(run[0].time)}Z` }), svg('path', { class: `line series-${index}`, d: line })];
    }));
    const grid = svg('path', { class: 'grid', d: [0, HEIGHT / 2, HEIGHT].map((at) => `M0 ${at}H${WIDTH}`).join('') });
    const index = selected !== undefined && times.includes(selected) ? times.indexOf(selected) : times.length - 1;
    update(drawing, grid, ...shapes, selected !== undefined && svg('path', { class: 'marker', d: `M${x(times[index] ?? end)} 0V${HEIGHT}` }));
    update(scale, ...[maximum, maximum / 2, 0].map((value) => html('span', {}, format(value))));
    update(axis, html('span', {}, `${span / MINUTE_MS} min ago`), html('span', {}, selected === undefined ? 'now' : clock(times[index] ?? end)));
    const readings = Object.keys(lines).map((label, line) => {
      const value = data[line][index]?.value;
      return [label, value === undefined ? NONE : format(value)];
    });
    update(legend, ...readings.map(([label, value], line) => html('div', { class: `series-${line}` }, html('dt', {}, label), html('dd', {}, value))));
    plot.ariaValueMax = String(Math.max(0, times.length - 1));
    plot.ariaValueNow = String(Math.max(0, index));
    plot.ariaValueText = `${clock(times[index] ?? end)}: ${readings.map((reading) => reading.join(' ')).join(', ')}`;
  }

  /** @param {number | undefined} time */
  function choose(time) {
    selected = time;
    draw();
  }

  plot.addEventListener('pointermove', (event) => {
    const { left, width } = plot.getBoundingClientRect();
    const pointed = start + (event.clientX - left) / width * span;
    choose(times.find((time) => time >= pointed) ?? times.at(-1));
  });
  plot.addEventListener('keydown', (event) => {
    const index = Number(plot.ariaValueNow);
    const wanted = { ArrowLeft: Math.max(0, index - 1), ArrowRight: index + 1, Home: 0, End: times.length }[event.key];
    if (wanted === undefined) return;
    event.preventDefault();
    choose(times[wanted]);
  });
  for (const name of ['pointerleave', 'blur']) plot.addEventListener(name, () => choose(undefined));

  return { element: html('section', { class: 'panel chart', 'aria-label': title }, html('h2', {}, title), legend, scale, plot, axis), draw };
}
