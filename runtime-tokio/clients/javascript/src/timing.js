// Clocks, delays and cancellation.

/** `setTimeout` fires at once if it is given more. */
const MAX_TIMER_MS = 2 ** 31 - 1;
export const MIN_PAUSE_MS = 100;
/** Maximum delay between attempts to reconnect a watch or to acquire a lock. */
export const MAX_PAUSE_MS = 5_000;

/** @typedef {(AbortSignal | undefined)[]} Signals */

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const listeners = new WeakMap();

/** Returns monotonic milliseconds. */
export function now() {
  return performance.now();
}

/**
 * Calls `listener` when a signal aborts, or at once if one has. Returns a function that removes it. All listeners of a
 * signal share one event listener, because Node.js warns about more than ten.
 * @param {Signals} signals
 * @param {() => void} listener
 */
export function onAbort(signals, listener) {
  const sets = signals.filter((signal) => signal !== undefined).map(listenersOf);
  for (const set of sets) set.add(listener);
  if (signals.some((signal) => signal?.aborted)) listener();
  return () => sets.forEach((set) => set.delete(listener));
}

/** @param {AbortSignal} signal */
function listenersOf(signal) {
  const known = listeners.get(signal);
  if (known) return known;
  /** @type {Set<() => void>} */
  const set = new Set();
  listeners.set(signal, set);
  signal.addEventListener('abort', () => set.forEach((listener) => listener()), { once: true });
  return set;
}

/**
 * Calls `action` after `ms`. Returns a function that cancels that.
 * @param {number} ms
 * @param {() => void} action
 */
export function after(ms, action) {
  const timer = setTimeout(action, Math.min(Math.max(ms, 0), MAX_TIMER_MS));
  return () => clearTimeout(timer);
}

/**
 * Resolves after `ms`, or as soon as a signal aborts.
 * @param {number} ms
 * @param {Signals} signals
 */
export async function sleep(ms, ...signals) {
  /** @type {(() => void)[]} */
  const cleanups = [];
  await new Promise((resolve) => {
    const wake = () => resolve(undefined);
    cleanups.push(after(ms, wake), onAbort(signals, wake));
  });
  for (const cleanup of cleanups) cleanup();
}

/** Exponential delays, randomized so that clients do not return all at once. */
export class Backoff {
  #nextMs = MIN_PAUSE_MS;
  #longestMs;

  constructor(longestMs = MAX_PAUSE_MS) {
    this.#longestMs = longestMs;
  }

  reset() {
    this.#nextMs = MIN_PAUSE_MS;
  }

  /** Returns the next delay. */
  next(atLeastMs = 0) {
    const pauseMs = this.#nextMs * (0.5 + Math.random() / 2);
    this.#nextMs = Math.min(2 * this.#nextMs, this.#longestMs);
    return Math.min(Math.max(pauseMs, atLeastMs), this.#longestMs);
  }
}
