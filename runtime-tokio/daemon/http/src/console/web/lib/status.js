// The node's status with its verdict, which all views share.

import { get, hasStatus, IS_SECONDARY, request, STORE } from './api.js';
import { short } from './format.js';
import { POLL_MS, poll } from './live.js';

/** A status includes a digest of every key, so that of a larger store is read less often. */
const KEYS_PER_POLL = 20_000;
const MAX_STATUS_AGE_MS = 60_000;
const PULSE_MS = 1500;
const PULSE_TIMEOUT_MS = 3500;

/** @type {{ status: Status, dueMs: number, names: Map<string, string | null> } | undefined} */
let latest;

/** @returns {import('./live.js').Live<Status>} */
export function watchStatus() {
  const status = poll('status', loadStatus);
  // A status may take long without a leader, so it cannot show quickly that the node is frozen.
  const ping = () => request('GET', '/livez', { signal: AbortSignal.timeout(PULSE_TIMEOUT_MS) });
  const pulse = poll('pulse', ping, PULSE_MS);
  const error = status.error ?? (hasStatus(pulse.error, 0) ? pulse.error : undefined);
  if (!error || !status.data) return status;
  return { data: { ...status.data, health: { ...status.data.health, verdict: 'unknown' } }, error };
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
    // Only the main store has a route for its checks.
    if (IS_SECONDARY) return status;
    /** @type {Check[]} */
    const checks = await get('/v1/doctor', signal);
    const problems = [...checks.filter((it) => !it.ok), ...checks.filter((it) => it.ok && it.warning)];
    if (outline(problems) === outline(status.health.problems)) {
      return { ...status, health: { ...status.health, problems } };
    }
  }
  /** @type {Status} */
  const status = await get(`/v1/stores/${STORE}/status`, signal);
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
