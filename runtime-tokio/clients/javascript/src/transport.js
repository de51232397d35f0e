// Sends requests: failover between nodes, and the rule for repeating a request.

import { IN_DOUBT, NotConnectedError, QuorateError, isRefusal, isTransient, ours } from './errors.js';
import { ownerHeaders } from './owner.js';
import { MIN_PAUSE_MS, after, now, onAbort } from './timing.js';
import { MAX_DOCUMENT_BYTES, duration, parse, several, tooLarge } from './wire.js';

/**
 * @typedef {object} ClientOptions
 * @property {string} [token] An access token. Without one, the client finds the owner's for a node on this machine.
 * @property {number} [timeoutMs] The time for which a node may be silent.
 * @property {typeof fetch} [fetch] Replaces the global `fetch`, for example to trust a private certificate authority.
 * @property {(error: QuorateError) => void} [onRetry] Receives the failures that watches, locks and renewals retry.
 */

/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {string} action Completes "cannot …" in error messages.
 * @property {import('./wire.js').Query} [query]
 * @property {Record<string, string>} [headers]
 * @property {string | Uint8Array<ArrayBuffer> | Blob | Upload} [body]
 * @property {boolean} [mayWithhold] Whether a write-only token gets a response without a body.
 * @property {string} [expects] A field of the response, by which it is told from a proxy's own.
 * @property {boolean} [cluster] Whether any member of the cluster gives the same answer, so one refusal is not final.
 * @property {boolean} [idempotent] Whether applying this write twice is the same as once, whatever happens in between.
 * @property {boolean} [cleanup] Whether it may be sent while the client closes.
 * @property {string} [node] The only node to try.
 * @property {number} [timeoutMs]
 * @property {number} [deadline]
 * @property {AbortSignal} [signal]
 */

const DEFAULT_NODE = 'http://127.0.0.1:4480';
/** Longer than a node waits for a quorum, and than Node.js waits for a connection, so that their errors come first. */
const DEFAULT_TIMEOUT_MS = 15_000;
/** Node.js error codes which prove that nothing was sent. Browsers do not expose this information. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|UNABLE_TO_.*|(?!ERR_SSL_).*CERT.*)$/;

/** A request body that can be read only once. */
export class Upload {
  /** @type {Promise<IteratorResult<Uint8Array>> | undefined} */
  #first;
  #source;
  /** Whether the body can still be sent from its start. */
  isWhole = true;
  /** @type {{ cause: unknown } | undefined} */
  failure;

  /** @param {AsyncIterable<Uint8Array>} source */
  constructor(source) {
    this.#source = source[Symbol.asyncIterator]();
  }

  /**
   * Returns the body for one attempt.
   * @param {(isSourceBusy: boolean) => void} onProgress
   */
  stream(onProgress) {
    let isFirst = true;
    /** @param {ReadableStreamDefaultController<Uint8Array>} controller */
    const pull = async (controller) => {
      onProgress(true);
      try {
        // `fetch` may read a piece before it has connected, so the first one is kept for the next node.
        this.isWhole &&= isFirst;
        const piece = await (isFirst ? (this.#first ??= this.#next()) : this.#next());
        isFirst = false;
        if (piece.done) controller.close();
        else controller.enqueue(piece.value);
      } finally {
        onProgress(false);
      }
    };
    return new ReadableStream({ pull }, { highWaterMark: 0 });
  }

  async #next() {
    try {
      for (;;) {
        const piece = await this.#source.next();
        if (!piece.done && !ArrayBuffer.isView(piece.value)) throw new TypeError('the source must yield Uint8Arrays');
        if (piece.done || piece.value.length > 0) return piece;
      }
    } catch (cause) {
      this.failure = { cause };
      throw cause;
    }
  }

  /** Releases the source, without waiting for a read that may be pending. */
  close() {
    Promise.resolve(this.#source.return?.()).catch(() => {});
  }
}

/** One request to one node, and its response. It must be closed. */
export class Exchange {
  #abort = new AbortController();
  #stopTimer = () => {};
  #stopListening;
  #request;
  #node;
  #timeoutMs;
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;
  status = 0;
  headers = new Headers();

  /**
   * @param {Request} request
   * @param {string} node
   * @param {number} timeoutMs
   * @param {AbortSignal} closed
   */
  constructor(request, node, timeoutMs, closed) {
    this.#request = request;
    this.#node = node;
    this.#timeoutMs = timeoutMs;
    this.#stopListening = onAbort([request.signal, request.cleanup ? undefined : closed], () => this.#abort.abort());
  }

  get tag() {
    return this.headers.get('Quorate-ETag')?.replaceAll('"', '');
  }

  /**
   * Sends the request, and throws unless the response is a success.
   * @param {typeof fetch} send
   * @param {Record<string, string>} headers
   */
  async send(send, headers) {
    const { method, path, query = [], body } = this.#request;
    const search = query.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join('&');
    /** @type {RequestInit & { duplex?: 'half' }} */
    const init = { method, headers: { ...headers, ...this.#request.headers }, signal: this.#abort.signal };
    // To be able to follow a redirect, `fetch` would keep a copy of the whole body.
    if (body instanceof Upload || body instanceof Blob) Object.assign(init, { redirect: 'error', window: null });
    if (body instanceof Upload) {
      init.duplex = 'half';
      init.body = body.stream((isSourceBusy) => (isSourceBusy ? this.#stopTimer() : this.#startTimer()));
    } else init.body = body;
    this.#startTimer();
    const response = await this.#guarded(() => send(this.#node + path + (search && `?${search}`), init));
    [this.status, this.headers, this.#reader] = [response.status, response.headers, response.body?.getReader()];
    if (!response.ok) throw await this.#failure();
  }

  /** Returns the next piece of the body, or undefined at its end. */
  async read(timeoutMs = this.#timeoutMs) {
    this.#startTimer(timeoutMs);
    return (await this.#guarded(async () => this.#reader?.read()))?.value;
  }

  /**
   * Reads and parses the body. Returns undefined if it is not JSON.
   * @returns {Promise<any>}
   */
  async json() {
    const decoder = new TextDecoder();
    let [text, size] = ['', 0];
    for (let piece; (piece = await this.read());) {
      size += piece.length;
      if (size > MAX_DOCUMENT_BYTES) throw this.#inDoubt(tooLarge(`the response of ${this.#node}`));
      text += decoder.decode(piece, { stream: true });
    }
    this.#reader = undefined;
    try {
      return parse(text);
    } catch {
      return undefined;
    }
  }

  /** Returns the error for a response that a node would not have sent, such as a proxy's login page. */
  foreign() {
    if (this.status === 414) {
      const why = 'the key is too long for a URL: use a transaction, whose keys are in its body';
      return new QuorateError('usage', `cannot ${this.#request.action}: ${why}`, this.status);
    }
    const message =
      `cannot ${this.#request.action}: the response of ${this.#node} (HTTP ${this.status}) is not from a node; ` +
      'check the URL and any proxy';
    const error = new QuorateError('failed', message, this.status);
    return this.status >= 300 && this.status < 500 ? error : this.#inDoubt(error);
  }

  close() {
    this.#stopTimer();
    this.#stopListening();
    this.#abort.abort();
  }

  #startTimer(ms = this.#timeoutMs) {
    this.#stopTimer();
    if (this.#abort.signal.aborted) return;
    this.#stopTimer = after(ms, () => this.#abort.abort(new Error(`no response for ${Math.round(ms)} ms`)));
  }

  /**
   * Converts the failures of a network operation.
   * @template T
   * @param {() => Promise<T>} operation
   */
  async #guarded(operation) {
    try {
      return await operation();
    } catch (error) {
      const { action, body, signal } = this.#request;
      signal?.throwIfAborted();
      if (body instanceof Upload && body.failure) {
        const message = `cannot ${action}: reading the source failed: ${body.failure.cause}; nothing was written`;
        throw Object.assign(new QuorateError('failed', message), body.failure);
      }
      const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
      if (this.status === 0 && wasNotSent(cause)) {
        throw new NotConnectedError('unreachable', `cannot connect to ${this.#node}: ${cause}`);
      }
      const lost = new QuorateError(
        'unreachable',
        `cannot ${action}: the connection to ${this.#node} failed: ${cause}`,
      );
      throw this.#inDoubt(Object.assign(lost, { cause }));
    } finally {
      this.#stopTimer();
    }
  }

  async #failure() {
    const problem = await this.json().catch((error) => void ours(error));
    if (problem?.code === undefined || problem.detail === undefined) return this.foreign();
    const error = new QuorateError(problem.code, problem.detail, this.status, problem.missing, problem.outcome);
    error.details = problem;
    const wait = this.headers.get('Retry-After') ?? '';
    if (/^\d+$/.test(wait)) error.retryAfterMs = 1000 * Number(wait);
    return error;
  }

  /**
   * Marks the error of a write that was sent but got no answer from a node.
   * @param {QuorateError} error
   */
  #inDoubt(error) {
    if (this.#request.method === 'GET') return error;
    error.outcome = 'unknown';
    error.message += IN_DOUBT;
    return error;
  }
}

/** A set of nodes, and the state that all parts of a client share. */
export class Transport {
  #closed = new AbortController();
  /** @type {Record<string, string> | undefined} */
  #headers;
  /** @type {typeof fetch} */
  #fetch;
  #onRetry;
  /**
   * The actions that release the client's leases and registrations.
   * @type {Set<() => Promise<unknown>>}
   */
  cleanups = new Set();

  /**
   * @param {readonly string[]} nodes
   * @param {ClientOptions} options
   */
  constructor(nodes, { token, timeoutMs = DEFAULT_TIMEOUT_MS, fetch: send, onRetry }) {
    const own = globalThis.location?.origin ?? DEFAULT_NODE;
    /** The nodes in the order in which they are tried. */
    this.nodes = [...new Set(several(nodes, 'nodes').length > 0 ? nodes.map(checkedUrl) : [own])];
    this.firstNode = this.nodes[0];
    this.timeoutMs = duration(timeoutMs, 'timeoutMs');
    const authorization = `Bearer ${token}`.trim();
    // `fetch` would quote the token in its own error.
    if (/[^ -~]/.test(authorization))
      throw new TypeError('the token contains a line break or another invalid character');
    this.#headers = token === undefined ? undefined : { Authorization: authorization };
    this.#fetch = send ?? ((url, init) => fetch(url, init));
    this.#onRetry = onRetry;
  }

  get closed() {
    return this.#closed.signal;
  }

  /**
   * Sends a request to each node in turn, for as long as repeating it is safe, and returns the first answer.
   * @param {Request} request
   */
  async call(request) {
    /** @type {QuorateError[]} */
    const failures = [];
    for (const node of request.node === undefined ? this.nodes : [request.node]) {
      try {
        return await this.#call(request, node);
      } catch (thrown) {
        request.signal?.throwIfAborted();
        const error = ours(thrown);
        if (!isFaultOfNode(request, error)) throw error;
        this.nodes = [...this.nodes.filter((other) => other !== node), node];
        if (!mayResend(request, error)) throw error;
        failures.push(error);
      }
      if (now() >= (request.deadline ?? Infinity)) break;
    }
    const reasons = failures.map(({ message }) => message).join('; ');
    const advice = 'Check the URLs, and that the nodes are running';
    const message = `no node is reachable to ${request.action}: ${reasons}. ${advice}`;
    throw failures.find((error) => !(error instanceof NotConnectedError)) ?? new QuorateError('unreachable', message);
  }

  /**
   * @param {Request} request
   * @param {string} node
   */
  async #call(request, node) {
    const sentAt = now();
    const exchange = await this.open(request, node);
    try {
      const document = await exchange.json();
      const isMissing = (request.expects ? document?.[request.expects] : document) === undefined;
      if (isMissing && !(request.mayWithhold && exchange.status === 204)) throw exchange.foreign();
      return { document, tag: exchange.tag, node, sentAt };
    } finally {
      exchange.close();
    }
  }

  /**
   * Sends a request to one node, once.
   * @param {Request} request
   * @param {string} node
   * @returns {Promise<Exchange>}
   */
  async open(request, node) {
    request.signal?.throwIfAborted();
    if (this.closed.aborted && !request.cleanup) {
      throw new QuorateError('usage', `cannot ${request.action}: the client is closed; create a new one`);
    }
    const { timeoutMs = this.timeoutMs, deadline = Infinity } = request;
    const exchange = new Exchange(
      request,
      node,
      Math.min(timeoutMs, Math.max(deadline - now(), MIN_PAUSE_MS)),
      this.closed,
    );
    const credential = () => this.#headers ?? ownerHeaders(node);
    const sent = credential();
    try {
      await exchange.send(this.#fetch, sent);
      return exchange;
    } catch (error) {
      exchange.close();
      // A node that has just restarted has a new token, and has done nothing.
      const isOutdated = exchange.status === 401 && credential().Authorization !== sent.Authorization;
      if (isOutdated && !(request.body instanceof Upload)) return this.open(request, node);
      throw error;
    }
  }

  /**
   * Reports a failure that will be retried, and returns the delay before that.
   * @param {QuorateError} error
   * @param {import('./timing.js').Backoff} backoff
   */
  retrying(error, backoff) {
    // An exception in the callback must not stop a renewal.
    if (this.#onRetry && !this.closed.aborted) queueMicrotask(() => this.#onRetry?.(error));
    return backoff.next(error.retryAfterMs);
  }

  /** Ends all requests and streams, and runs the cleanups. */
  async close() {
    this.#closed.abort();
    await Promise.all([...this.cleanups].map((cleanup) => cleanup()));
  }
}

/** @param {string} node */
function checkedUrl(node) {
  if (/^[a-z]+:\/\/[^/]*@/i.test(node)) throw new TypeError("a node's URL cannot contain credentials: pass `token`");
  // In a browser, a URL may be relative to the page.
  if (!globalThis.location && !(/^https?:\/\//i.test(node) && URL.canParse(node))) {
    throw new TypeError(`${JSON.stringify(node)} is not a node's URL: write it like ${DEFAULT_NODE}`);
  }
  return node.replace(/\/+$/, '');
}

/**
 * @param {any} cause
 * @returns {boolean}
 */
function wasNotSent(cause) {
  if (cause instanceof AggregateError) return cause.errors.every(wasNotSent);
  return cause?.syscall === 'connect' || cause?.message === 'bad port' || NOT_SENT.test(String(cause?.code));
}

/**
 * @param {Request} request
 * @param {QuorateError} error
 */
function isFaultOfNode(request, error) {
  if (error.code === 'timed_out' || error.status === 429) return false;
  return isTransient(error) || (Boolean(request.cluster) && isRefusal(error));
}

/**
 * Returns whether another node may get the request after this failure.
 * @param {Request} request
 * @param {QuorateError} error
 */
function mayResend({ method, idempotent, cluster, body }, error) {
  if (body instanceof Upload) return body.isWhole && error instanceof NotConnectedError;
  if (method === 'GET' || idempotent || error instanceof NotConnectedError) return true;
  if (error.outcome === 'unknown') return false;
  // These responses state that nothing was changed.
  return isRefusal(error) || (error.status === 503 && (Boolean(cluster) || error.retryAfterMs !== undefined));
}
