// Small graphs over time, from zero. The labels are not scaled with the curves, so they stay legible at any width.

import { MAX_GAP_MS } from '../lib/samples.js';
import { timeTicks, valueTicks } from '../lib/scales.js';
import { html, nothing, svg } from '../vendor/lit-html/lit-html.js';

/** The curves' coordinates run from zero to this in both directions, so they are also percentages. */
const EXTENT = 100;
/** The label of a time that is nearer to the right edge would not fit. */
const LAST_LABEL_AT = 92;

/** @typedef {import('../lib/samples.js').Sample} Sample */
/** @typedef {import('../lib/scales.js').Unit} Unit */
/** @typedef {{ name?: string, tone?: Tone, samples: Sample[] }} Series */

/**
 * @param {string} title
 * @param {Sample[]} samples
 * @param {Unit} unit
 */
export function graph(title, samples, unit) {
  return graphOfSeries(title, [{ samples }], unit);
}

/**
 * Several series have a legend with their latest values.
 * @param {string} title
 * @param {Series[]} all
 * @param {Unit} unit
 * @param {number[]} [coveredMs] Times that the axis includes even if they have no sample.
 */
export function graphOfSeries(title, all, unit, coveredMs = []) {
  const points = all.flatMap((it) => it.samples);
  const peak = Math.max(0, ...points.map((it) => it.value));
  const startMs = Math.min(...coveredMs, ...points.map((it) => it.atMs));
  const endMs = Math.max(...coveredMs, ...points.map((it) => it.atMs));
  const hasCurves = endMs > startMs;
  const values = valueTicks(peak, unit);
  const x = (/** @type {number} */ atMs) => (EXTENT * (atMs - startMs)) / (endMs - startMs);
  const y = (/** @type {number} */ value) => EXTENT * (1 - value / values[0]);
  const point = (/** @type {Sample} */ it) => `${x(it.atMs).toFixed(2)} ${y(it.value).toFixed(2)}`;
  const times = hasCurves ? timeTicks(startMs, endMs).filter((it) => x(it.atMs) <= LAST_LABEL_AT) : [];
  const latest = (/** @type {Series} */ { samples }) => samples.slice(-1).map((it) => unit.format(it.value))[0] ?? '–';
  const key = (/** @type {Series} */ it) =>
    html`<span class="legend ${it.tone}">${it.name} <b>${latest(it)}</b></span>`;
  return html`<figure class="graph">
    <figcaption><span>${title}</span>${all.length > 1 ? nothing : html`<strong>${latest(all[0])}</strong>`}</figcaption>
    <div class="values" aria-hidden="true">${values.map((it) => html`<span>${(unit.label ?? unit.format)(it)}</span>`)}</div>
    <svg class="plot" viewBox="0 0 ${EXTENT} ${EXTENT}" preserveAspectRatio="none" aria-hidden="true">
      <path class="grid" d=${values.map((it) => `M0 ${y(it)}H${EXTENT}`).join('')}></path>
      <path class="grid" d=${times.map((it) => `M${x(it.atMs)} 0V${EXTENT}`).join('')}></path>
      ${hasCurves ? all.map((it) => curves(it, point, all.length === 1)) : nothing}
    </svg>
    <svg class="times" aria-hidden="true">${times.map((it) => svg`<text x="${x(it.atMs)}%" y="14">${it.label}</text>`)}</svg>
    <small>
      ${all.length > 1 ? all.map(key) : nothing}
      <span>${hasCurves ? `Peak ${unit.format(peak)}, times in UTC` : 'Sampling…'}</span>
    </small>
  </figure>`;
}

/**
 * @param {Series} series
 * @param {(sample: Sample) => string} point
 * @param {boolean} isFilled
 */
function curves({ samples, tone }, point, isFilled) {
  /** @type {Sample[][]} */
  const runs = [];
  for (const [index, sample] of samples.entries()) {
    if (index === 0 || sample.atMs - samples[index - 1].atMs > MAX_GAP_MS) runs.push([]);
    runs[runs.length - 1].push(sample);
  }
  return runs.map((run) => {
    // The last segment has no length, so a single sample is a dot.
    const line = `M${run.map(point).join('L')}h0`;
    const area = svg`<path class="area" d="${line}V${EXTENT}L${point({ ...run[0], value: 0 })}Z"></path>`;
    return svg`<g class=${tone ?? nothing}>${isFilled ? area : nothing}<path class="line ${run.length === 1 ? 'dot' : ''}" d=${line}></path></g>`;
  });
}
