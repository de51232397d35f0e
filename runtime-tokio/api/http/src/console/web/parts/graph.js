// A small graph of one series, from zero.

import { clock } from '../lib/format.js';
import { MAX_GAP_MS } from '../lib/samples.js';
import { html, svg } from '../vendor/lit-html/lit-html.js';

const WIDTH = 300;
const HEIGHT = 64;
const HEADROOM = 1.15;

/** @typedef {import('../lib/samples.js').Sample} Sample */

/**
 * @param {string} title
 * @param {Sample[]} samples
 * @param {(value: number) => string} format
 */
export function graph(title, samples, format) {
  const last = samples.at(-1);
  const peak = Math.max(0, ...samples.map((it) => it.value));
  const range = samples.length > 1 ? `Since ${clock(samples[0].atMs)} UTC, peak ${format(peak)}` : 'Sampling…';
  return html`<figure class="graph">
    <figcaption><span>${title}</span><strong>${last ? format(last.value) : '–'}</strong></figcaption>
    <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">${curves(samples, peak)}</svg>
    <small>${range}</small>
  </figure>`;
}

/**
 * @param {Sample[]} samples
 * @param {number} peak
 */
function curves(samples, peak) {
  if (samples.length < 2) return [];
  const startMs = samples[0].atMs;
  const spanMs = samples[samples.length - 1].atMs - startMs || 1;
  const x = (/** @type {Sample} */ it) => (((it.atMs - startMs) / spanMs) * WIDTH).toFixed(1);
  const y = (/** @type {Sample} */ it) => (HEIGHT - (it.value / (peak * HEADROOM || 1)) * HEIGHT).toFixed(1);
  /** @type {Sample[][]} */
  const runs = [];
  for (const [index, sample] of samples.entries()) {
    if (index === 0 || sample.atMs - samples[index - 1].atMs > MAX_GAP_MS) runs.push([]);
    runs[runs.length - 1].push(sample);
  }
  return runs.map((run) => {
    const line = `M${run.map((it) => `${x(it)} ${y(it)}`).join('L')}`;
    return svg`<path class="area" d="${line}V${HEIGHT}H${x(run[0])}Z"></path><path class="line" d=${line}></path>`;
  });
}
