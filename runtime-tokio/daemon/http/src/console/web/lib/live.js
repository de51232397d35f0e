// Live data. A view asks for what it shows each time that it is drawn. The first request starts a source, and a
// source that a drawing did not ask for is stopped, so the node answers only for what is on the screen.

import { get, hasStatus } from './api.js';

export const POLL_MS = 3000;
export const SLOW_POLL_MS = 15_000;

/**
 * After an error, `data` is the last good answer.
 * @template T
 * @typedef {{ data?: T, error?: Error }} Live
 */

/** @type {Map<string, { state: Live<any>, stop: AbortController }>} */
const sources = new Map();
/** @type {Set<string>} */
const wanted = new Set();
const refreshes = new EventTarget();
let refreshCount = 0;
let isScheduled = false;
let draw = () => {};

/** @param {() => void} drawing */
export function drawWith(drawing) {
  draw = drawing;
  redraw();
}

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    wanted.clear();
    draw();
    for (const [key, source] of sources) {
      if (wanted.has(key)) continue;
      source.stop.abort();
      sources.delete(key);
    }
  });
}

/** Reloads everything now, as after a change. */
export function refresh() {
  refreshCount += 1;
  refreshes.dispatchEvent(new Event('refresh'));
}

/**
 * Returns the state of the source `key`, which `run` keeps up to date until the signal stops it.
 * @template T
 * @param {string} key
 * @param {(state: Live<T>, signal: AbortSignal) => Promise<void>} run
 * @returns {Live<T>}
 */
export function subscribe(key, run) {
  wanted.add(key);
  let source = sources.get(key);
  if (!source) {
    source = { state: {}, stop: new AbortController() };
    sources.set(key, source);
    run(source.state, source.stop.signal);
  }
  return source.state;
}

/**
 * Calls `load` periodically while the page is visible. `isForced` is true for the first call and after `refresh`.
 * @template T
 * @param {string} key
 * @param {(signal: AbortSignal, isForced: boolean) => Promise<T>} load
 * @returns {Live<T>}
 */
export function poll(key, load, everyMs = POLL_MS) {
  return subscribe(key, async (/** @type {Live<T>} */ state, signal) => {
    let served = -1;
    while (!signal.aborted) {
      const isForced = served !== refreshCount;
      served = refreshCount;
      try {
        if (!document.hidden) Object.assign(state, { data: await load(signal, isForced), error: undefined });
      } catch (error) {
        state.error = /** @type {Error} */ (error);
        if (hasStatus(error, 401, 403, 404)) state.data = undefined;
        // The token has ended. The session then shows the sign-in form, which stops this source.
        if (hasStatus(error, 401) && key !== 'session' && !isForced) refresh();
      }
      redraw();
      if (served === refreshCount) await pause(state.error ? Math.min(everyMs, POLL_MS) : everyMs, signal);
    }
  });
}

/**
 * Polls a document of the API. Its type is that of the variable, or of the function that shows it.
 * @template [T=never]
 * @param {string} path
 * @returns {Live<T>}
 */
export function watch(path, everyMs = POLL_MS) {
  return poll(path, (signal) => get(path, signal), everyMs);
}

/**
 * Waits for the time to pass, for a refresh, or for the signal.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function pause(ms, signal) {
  return new Promise((resolve) => {
    const done = new AbortController();
    const finish = () => {
      clearTimeout(timer);
      done.abort();
      resolve();
    };
    const timer = setTimeout(finish, ms);
    refreshes.addEventListener('refresh', finish, { signal: done.signal });
    signal.addEventListener('abort', finish, { signal: done.signal });
  });
}
