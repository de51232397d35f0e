// The node's status with its verdict, which all views share.

import { get } from './api.js';
import { short } from './format.js';
import { POLL_MS, poll } from './live.js';

/** A status includes a digest of every key, so that of a larger store is read less often. */
const KEYS_PER_POLL = 20_000;
const MAX_STATUS_AGE_MS = 60_000;

/** @type {{ status: Status, dueMs: number, names: Map<string, string | null> } | undefined} */
let latest;

export function watchStatus() {
  return poll('status', loadStatus);
}

/**
 * Between two readings of a large store's status, the checks show whether anything has happened.
 * @param {AbortSignal} signal
 * @param {boolean} isForced
 * @returns {Promise<Status>}
 */
async function loadStatus(signal, isForced) {
  if (latest && !isForced && performance.now() < latest.dueMs) {
    const { status } = latest;
    /** @type {Check[]} */
    const checks = await get('/v1/doctor', signal);
    const problems = [...checks.filter((it) => !it.ok), ...checks.filter((it) => it.ok && it.warning)];
    if (outline(problems) === outline(status.health.problems)) {
      return { ...status, health: { ...status.health, problems } };
    }
  }
  /** @type {Status} */
  const status = await get('/v1/stores/main/status', signal);
  const ageMs = Math.min((status.slots / KEYS_PER_POLL) * POLL_MS, MAX_STATUS_AGE_MS);
  const names = new Map(status.health.nodes.map((it) => [it.node, it.name]));
  latest = { status, dueMs: performance.now() + ageMs, names };
  return status;
}

/**
 * Omits the numbers, because a finding may include a time that advances.
 * @param {Check[]} problems
 */
function outline(problems) {
  return problems.map((it) => `${it.check} ${it.ok} ${it.finding.replace(/\d+/g, '')}`).join();
}

/**
 * Returns a node's name, or the start of its id.
 * @param {string} id
 */
export function nodeName(id) {
  return latest?.names.get(id) ?? short(id);
}
