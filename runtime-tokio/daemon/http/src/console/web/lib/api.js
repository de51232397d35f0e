// Requests to the node's public HTTP API.

/** The path under which the node is served: empty unless a proxy adds one. This file is in `/console/VERSION/lib/`. */
export const ROOT = new URL('../../..', import.meta.url).pathname.replace(/\/$/, '');
/** The console at `/stores/NAME` shows only that store, and takes its tokens. Store names need no encoding. */
export const STORE = /^\/stores\/([^/]+)/.exec(location.pathname.slice(ROOT.length))?.[1] ?? 'main';
export const IS_SECONDARY = STORE !== 'main';
/** The console's own routes, which each store has. */
export const CONSOLE = IS_SECONDARY ? `/stores/${STORE}/console` : '/console';
/** It includes the root, because one proxy may serve several nodes. */
const MAIN_TOKEN_KEY = `quorate-token${ROOT}`;
const TOKEN_KEY = `${MAIN_TOKEN_KEY}${IS_SECONDARY ? `/stores/${STORE}` : ''}`;
/** Longer than the node waits for a leader, so that its explanation arrives. */
const READ_TIMEOUT_MS = 15_000;
/** The `Date` header has whole seconds, and arrives late. */
const MIN_CLOCK_OFFSET_MS = 3000;

let clockOffsetMs = 0;

/** Returns the time on the node's clock, because the browser's may be wrong. */
export function now() {
  return Date.now() + clockOffsetMs;
}

export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if the node did not answer.
   * @param {Record<string, any>} [problem]
   */
  constructor(message, status, problem = {}) {
    super(message);
    this.status = status;
    this.problem = problem;
  }
}

/**
 * @param {unknown} error
 * @param {number[]} statuses
 * @returns {error is ApiError}
 */
export function hasStatus(error, ...statuses) {
  return error instanceof ApiError && statuses.includes(error.status);
}

export function savedToken() {
  const main = sessionStorage.getItem(MAIN_TOKEN_KEY);
  return sessionStorage.getItem(TOKEN_KEY) ?? (isOwners(main) ? main : null);
}

/** @param {string | null} token */
export function saveToken(token) {
  if (isOwners(savedToken())) sessionStorage.removeItem(MAIN_TOKEN_KEY);
  if (token === null) sessionStorage.removeItem(TOKEN_KEY);
  else sessionStorage.setItem(TOKEN_KEY, token);
}

/**
 * The owner's token is valid for every store.
 * @param {string | null} token
 */
function isOwners(token) {
  return token?.startsWith('qro_') ?? false;
}

/**
 * A template tag that percent-encodes its values.
 * @param {TemplateStringsArray} parts
 * @param {(string | number)[]} values
 */
export function url(parts, ...values) {
  return String.raw(parts, ...values.map(encodeURIComponent));
}

/**
 * Sends a request, and throws an `ApiError` unless it succeeds.
 * @param {string} method
 * @param {string} path
 * @param {{ body?: BodyInit, headers?: Record<string, string>, signal?: AbortSignal }} [options]
 */
export async function request(method, path, options = {}) {
  const headers = new Headers({ Accept: 'application/json', ...options.headers });
  const token = savedToken();
  if (token && !headers.has('Authorization')) headers.set('Authorization', `Bearer ${token}`);
  const doubt = method === 'GET' ? '' : '; the change may or may not have been made';
  const response = await fetch(ROOT + path, { ...options, method, headers }).catch(() => {
    throw new ApiError(`the node is not responding${doubt}`, 0);
  });
  const offsetMs = Date.parse(response.headers.get('Date') ?? '') - Date.now();
  if (Math.abs(offsetMs - clockOffsetMs) > MIN_CLOCK_OFFSET_MS) clockOffsetMs = offsetMs;
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const fallback = `HTTP ${response.status}${response.status >= 500 ? doubt : ''}`;
  throw new ApiError(problem.detail ?? fallback, response.status, problem);
}

/**
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export function read(path, signal) {
  const timeout = AbortSignal.timeout(READ_TIMEOUT_MS);
  return request('GET', path, { signal: signal ? AbortSignal.any([signal, timeout]) : timeout });
}

/**
 * Parses a response, keeping the digits of counters and lease ids that a number cannot hold.
 * @template [T=unknown]
 * @param {Response} response
 * @returns {Promise<T>}
 */
export async function parse(response) {
  /** @type {(key: string, value: unknown, context?: { source?: string }) => unknown} */
  const exact = (_, value, context) =>
    Number.isInteger(value) && !Number.isSafeInteger(value) ? (context?.source ?? value) : value;
  return JSON.parse(await response.text(), exact);
}

/**
 * @template [T=unknown]
 * @param {string} path
 * @param {AbortSignal} [signal]
 * @returns {Promise<T>}
 */
export async function get(path, signal) {
  return parse(await read(path, signal));
}

/**
 * @template [T=unknown]
 * @param {string} method
 * @param {string} path
 * @param {object} [document]
 * @returns {Promise<T>}
 */
export async function send(method, path, document) {
  const options = document && { body: JSON.stringify(document), headers: { 'Content-Type': 'application/json' } };
  return parse(await request(method, path, options));
}

/**
 * Yields the documents of an event stream. `EventSource` cannot send a token.
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<any>}
 */
export async function* events(path, signal) {
  const response = await request('GET', path, { signal, headers: { Accept: 'text/event-stream' } });
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  let partial = '';
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (partial + chunk.value).split('\n');
    partial = lines.pop() ?? '';
    for (const line of lines) {
      if (line.startsWith('data:')) yield JSON.parse(line.slice('data:'.length));
    }
  }
}
