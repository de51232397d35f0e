// The units of graphs, and the round values and times at which their axes are labelled.

import { clock, counted, duration, number, size } from './format.js';

/** The value axis has this many steps above zero. */
const VALUE_STEPS = 2;
const MAX_TIME_TICKS = 3;
const MINUTE_MS = 60_000;
const TIME_STEPS_MS = [1, 2, 5, 10, 15, 20, 30, 60, 120, 180, 240, 300, 600, 900, 1800, 3600].map((it) => it * 1000);

/**
 * @typedef {object} Unit
 * @property {(value: number) => string} format
 * @property {(value: number) => string} [label] A shorter form, for the axis.
 * @property {(least: number) => number} step Returns a round distance between labels.
 */

/**
 * @param {number} smallest
 * @returns {Unit['step']}
 */
function decimalFrom(smallest) {
  return (least) => {
    const power = 10 ** Math.floor(Math.log10(Math.max(least, smallest)));
    const steps = [1, 2, 3, 4, 5].map((it) => it * power);
    return steps.find((it) => it >= Math.max(least, smallest)) ?? 10 * power;
  };
}

/** @type {Unit['step']} */
function binary(least) {
  const unit = 1024 ** Math.floor(Math.log2(Math.max(least, 1)) / 10);
  // Twice 512 is one of the next unit.
  if (least > 400 * unit) return unit * (least > 512 * unit ? 1024 : 512);
  return unit * decimalFrom(1)(least / unit);
}

/** @type {Unit} */
export const COUNT = { format: number, step: decimalFrom(1) };
/** @type {Unit} */
export const CHANGES = { format: (it) => counted(it, 'change'), step: decimalFrom(1) };
/** @type {Unit} */
export const PER_SECOND = { format: (it) => `${number(it)}/s`, step: decimalFrom(0.1) };
/** @type {Unit} */
export const BYTES = { format: size, step: binary };
/** @type {Unit} */
export const BYTES_PER_SECOND = { format: (it) => `${size(it)}/s`, step: binary };
/** @type {Unit} */
export const MILLISECONDS = { format: duration, step: decimalFrom(0.1) };
/** @type {Unit} */
export const MILLICORES = {
  format: (it) => `${number(it / 10)} % of a core`,
  label: (it) => `${number(it / 10)} %`,
  step: decimalFrom(10),
};

/**
 * Returns the values on the axis, from the top down to zero.
 * @param {number} peak
 * @param {Unit} unit
 */
export function valueTicks(peak, unit) {
  const step = unit.step(peak / VALUE_STEPS);
  return Array.from({ length: VALUE_STEPS + 1 }, (_, index) => (VALUE_STEPS - index) * step);
}

/**
 * @param {number} startMs
 * @param {number} endMs
 */
export function timeTicks(startMs, endMs) {
  const leastMs = (endMs - startMs) / MAX_TIME_TICKS;
  const stepMs = TIME_STEPS_MS.find((it) => it > leastMs) ?? Math.ceil(leastMs / MINUTE_MS + 1) * MINUTE_MS;
  const ticks = [];
  for (let atMs = Math.ceil(startMs / stepMs) * stepMs; atMs <= endMs; atMs += stepMs) {
    ticks.push({ atMs, label: stepMs < MINUTE_MS ? clock(atMs) : clock(atMs).slice(0, 'HH:MM'.length) });
  }
  return ticks;
}
