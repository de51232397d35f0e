export const IN_DOUBT = '; the change may have been applied, so read before you retry';

/** A node rejected the request, no node was reachable, or a lock was lost. */
export class QuorateError extends Error {
  /**
   * The node's whole error document. After `stale` or `old_token`, `current` is the current revision or token.
   * @type {Record<string, unknown>}
   */
  details = {};
  /**
   * The time that the node asked the client to wait.
   * @type {number | undefined}
   */
  retryAfterMs;

  /**
   * @param {string} code The error code, as in the CLI's JSON errors: `stale`, `refused`, `unreachable` and others.
   * @param {string} message
   * @param {number} [status] The HTTP status, if there was a response.
   * @param {string} [missing] `store` if there is no store of that name, `path` if the node's URL is wrong.
   * @param {string} [outcome] `unknown` if the write may have been applied despite the error: read before you retry it.
   */
  constructor(code, message, status, missing, outcome) {
    super(message);
    this.name = 'QuorateError';
    this.code = code;
    this.status = status;
    this.missing = missing;
    this.outcome = outcome;
  }
}

/** No connection was established, so nothing was sent. */
export class NotConnectedError extends QuorateError {}

/**
 * Returns `error` if it is a `QuorateError`, and throws it otherwise.
 * @param {unknown} error
 */
export function ours(error) {
  if (error instanceof QuorateError) return error;
  throw error;
}

/**
 * Returns whether the same request could succeed later or on another node.
 * @param {QuorateError} error
 */
export function isTransient({ code, status = 0 }) {
  // An error with status 200 is a proxy's own page.
  return code === 'unreachable' || [200, 408, 429].includes(status) || status >= 500;
}

/**
 * Returns whether the key, lease or lock does not exist, as opposed to the store or the URL's path.
 * @param {QuorateError} error
 */
export function isAbsent({ code, missing, outcome }) {
  return code === 'not_found' && !missing && !outcome;
}

/**
 * Returns whether a node declined a valid request, as one outside the cluster does.
 * @param {QuorateError} error
 */
export function isRefusal({ code, status }) {
  return code === 'refused' && status === 409;
}

/**
 * Resolves to undefined if `work` fails because its subject does not exist.
 * @template T
 * @param {Promise<T>} work
 */
export async function unlessAbsent(work) {
  try {
    return await work;
  } catch (error) {
    if (isAbsent(ours(error))) return undefined;
    throw error;
  }
}
