// The data of graphs. The node keeps no history of its metrics, so the console records what it reads while a graph is shown.

import { now, read } from './api.js';
import { poll } from './live.js';

const SAMPLE_MS = 5000;
/** The metrics grow with the cluster, so the interval does too. */
const METRIC_BYTES_PER_SAMPLE = 50_000;
const MAX_SAMPLE_MS = 30_000;
const MAX_AGE_MS = 600_000;
/** A longer interval between samples is a gap, over which no line is drawn and no rate is computed. */
export const MAX_GAP_MS = 1.5 * MAX_SAMPLE_MS;

/** @typedef {{ atMs: number, value: number }} Sample */

/** @type {Map<string, Sample[]>} */
const series = new Map();

/**
 * @param {string} name
 * @param {number | undefined} value
 */
export function record(name, value) {
  if (value === undefined) return;
  const atMs = Date.now();
  series.set(name, [...(series.get(name) ?? []).filter((it) => atMs - it.atMs < MAX_AGE_MS), { atMs, value }]);
}

/**
 * Returns a series with its times on the node's clock, like those that the node has sampled.
 * @param {string} name
 */
export function samples(name) {
  const offsetMs = now() - Date.now();
  return (series.get(name) ?? []).map((it) => ({ ...it, atMs: it.atMs + offsetMs }));
}

/**
 * Returns a counter's increase per second. A counter that fell was reset by a restart.
 * @param {string} name
 * @returns {Sample[]}
 */
export function rates(name) {
  return samples(name).flatMap((sample, index, all) => {
    const before = all[index - 1];
    const elapsedMs = before ? sample.atMs - before.atMs : 0;
    if (elapsedMs <= 0 || elapsedMs > MAX_GAP_MS || sample.value < before.value) return [];
    return [{ atMs: sample.atMs, value: ((sample.value - before.value) * 1000) / elapsedMs }];
  });
}

const METRICS = [
  'memory_bytes',
  'disk_free_bytes',
  'open_files',
  'conflicts',
  'records_total',
  'cluster_revision',
  'sent_bytes_total',
  'http_request_duration_seconds_count',
];
const METRIC_LINE = new RegExp(`^quorate_(${METRICS.join('|')})(?:\\{.*\\})? (\\S+)$`, 'gm');

/** @type {{ sums: Map<string, number>, dueMs: number } | undefined} */
let latest;

/** Records each of `METRICS` summed over its labels, and returns the latest values. */
export function watchMetrics() {
  const load = async (/** @type {AbortSignal} */ signal) => {
    if (latest && performance.now() < latest.dueMs) return latest.sums;
    const text = await (await read('/metrics', signal)).text();
    /** @type {Map<string, number>} */
    const sums = new Map();
    for (const [, name, value] of text.matchAll(METRIC_LINE)) {
      sums.set(name, (sums.get(name) ?? 0) + Number(value));
    }
    for (const [name, sum] of sums) record(name, sum);
    const intervalMs = Math.min((text.length / METRIC_BYTES_PER_SAMPLE) * SAMPLE_MS, MAX_SAMPLE_MS);
    latest = { sums, dueMs: performance.now() + intervalMs - SAMPLE_MS / 2 };
    return sums;
  };
  return poll('metrics', load, SAMPLE_MS);
}
