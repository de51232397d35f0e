/**
 * An HTTP client for a Quorate key-value store, with no dependencies, for browsers and Node.js 20.
 *
 *     const store = new Store(['http://127.0.0.1:4480'], { token });
 *     await store.put('colour', 'green');
 *     for await (const change of store.watch({ prefix: 'co' })) console.log(change);
 *
 * You can pass several nodes; unreachable ones are skipped. A node's URL may have a path, such as
 * `https://example.org/quorate`. Keys and values are strings, or byte arrays if they are not UTF-8.
 * Counters are exact up to 9007199254740991. In a browser, the page must be served by the node or by the same proxy,
 * because nodes reject cross-origin requests.
 */

/** @typedef {string | Uint8Array} Bytes A string, or bytes that are not UTF-8. */
/** @typedef {Bytes | number | Bytes[] | LongValue} Value A register's bytes, a counter's number, or a set's members. */
/** @typedef {{ key: Bytes, value: Value, conflict: boolean, tag?: string }} Item A key and its current value. `tag` is
 * the ETag of this version, for conditional `put` and `delete`; only `get` sets it. */
/** @typedef {{ event: 'now' | 'live' | 'changed' | 'deleted' | 'reset', key?: Bytes, value?: Value, conflict?: boolean }}
 * Change An event of a watch. `now`: a value that existed when the watch began; `live`: the initial values are
 * complete; `reset`: discard any cached state, all current values follow. */
/** @typedef {{ partition: number, node: string, address?: string, token: number }} Owner The owner of a key in a ring:
 * its node, its instance's address, and a fencing token greater than that of any previous owner. */

/** @typedef {{ headers?: Record<string, string>, body?: Uint8Array<ArrayBuffer> | string, signal?: AbortSignal,
 * node?: string }} Options Parts of a request. With `node`, no other node is tried. */

/** Idle timeout after which a watch reconnects, in milliseconds. A node sends a heartbeat every 15 seconds. */
const SILENT_MS = 30_000;
/** Maximum delay between attempts to reconnect a watch, in milliseconds. */
const MAX_PAUSE_MS = 5_000;
/** Matches the reference that replaces a blob (large value) in JSON responses. */
const REFERENCE = /^quorate-content-1:[0-9a-f]{64}:([1-9][0-9]*)(:[0-9a-f]{64})?$/;
/** Node.js error codes which prove that nothing was sent. Browsers do not expose this information. */
const NOT_SENT = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT'];

/** A placeholder for a blob that `list` or `watch` did not download because of `download: false`. */
export class LongValue {
  /** @param {number} size The blob's size in bytes. */
  constructor(size) {
    this.size = size;
  }
}

/** A node rejected the request, or no node was reachable. */
export class QuorateError extends Error {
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

/**
 * Returns the ring partition that `key` belongs to, computed from the CRC-32 of its bytes.
 * @param {Bytes} key
 */
export function partition(key, partitions = 256) {
  let crc = ~0;
  for (const byte of bytes(key)) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit += 1) crc = (crc >>> 1) ^ (crc & 1 ? 0xedb88320 : 0);
  }
  return (~crc >>> 0) % partitions;
}

/** A store of a mesh, accessed through any of the given nodes. */
export class Store {
  /** @type {string[]} */
  #nodes;
  /** @type {Record<string, string>} */
  #headers;
  /** @type {string} */
  #place;

  /**
   * @param {string[]} [nodes] Node URLs. In a browser they default to the page's origin, and may be paths (`/quorate`).
   * @param {{ token?: string, name?: string }} [options]
   */
  constructor(nodes = [], { token, name = 'main' } = {}) {
    this.#place = `/v1/stores/${encodeURIComponent(name)}`;
    const own = 'location' in globalThis ? globalThis.location.origin : 'http://127.0.0.1:4480';
    this.#nodes = nodes.length > 0 ? nodes.map((node) => node.replace(/\/+$/, '')) : [own];
    this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}` };
  }

  /**
   * Returns the item at `key`, downloading its value whatever the size, or undefined if the key does not exist.
   * @param {Bytes} key
   * @returns {Promise<Item | undefined>}
   */
  async get(key) {
    return this.#get(key, {});
  }

  /**
   * Sets `key` to `value` and returns the new ETag. With `tag`, writes only if the key has that ETag; with `isNew`,
   * only if the key does not exist. Conditions are checked against the contacted node's replica only.
   * @param {Bytes} key
   * @param {Bytes} value
   * @param {{ tag?: string, isNew?: boolean }} [condition]
   */
  async put(key, value, { tag, isNew = false } = {}) {
    const headers = { ...ifMatch(tag), ...(isNew ? { 'If-None-Match': '*' } : {}) };
    return (await this.#json('PUT', 'key', { key }, { headers, body: bytes(value) })).tag;
  }

  /**
   * Deletes `key`. With `tag`, deletes it only if it has that ETag.
   * @param {Bytes} key
   * @param {{ tag?: string }} [condition]
   */
  async delete(key, { tag } = {}) {
    await this.#json('DELETE', 'key', { key }, { headers: ifMatch(tag) });
  }

  /**
   * Adds `delta` to the counter at `key` and returns the new value.
   * @param {Bytes} key
   */
  async add(key, delta = 1) {
    const { document } = await this.#json('POST', 'counters', { key }, { body: JSON.stringify({ add: delta }) });
    return Number(document);
  }

  /**
   * Yields the items with this prefix, in key order. With `download: false`, a blob is returned as a `LongValue`.
   * @param {Bytes} [prefix]
   * @param {{ download?: boolean }} [options]
   * @returns {AsyncGenerator<Item, void, void>}
   */
  async *list(prefix = '', { download = true } = {}) {
    /** @type {Record<string, Bytes>} */
    const query = { prefix };
    for (;;) {
      const { document: page, node } = await this.#json('GET', 'keys', query);
      for (const one of page.items) {
        const listed = download ? await this.#completed(item(one), { node }) : item(one);
        if (listed) yield listed;
      }
      if (page.next === undefined) return;
      query.after = unpacked(page.next);
    }
  }

  /**
   * Returns the owner of `key` in the ring `app`. Throws `unreachable` if it currently has none.
   * @param {string} app
   * @param {Bytes} key
   * @returns {Promise<Owner>}
   */
  async owner(app, key) {
    const { document } = await this.#json('GET', `/v1/apps/${encodeURIComponent(app)}/owner`, { key });
    const { partition, node, address, token } = document;
    return { partition, node, address: address ?? undefined, token };
  }

  /**
   * Yields the current values and then every change, until `signal` aborts. If the connection is lost, reconnects
   * (trying the next node) and resumes with the missed changes. With `download: false`, a blob is a `LongValue`.
   * @param {{ prefix?: Bytes, key?: Bytes, signal?: AbortSignal, download?: boolean }} [what]
   * @returns {AsyncGenerator<Change, void, void>}
   */
  async *watch({ prefix, key, signal, download = true } = {}) {
    const query = { ...(prefix === undefined ? {} : { prefix }), ...(key === undefined ? {} : { key }) };
    let [last, pauseMs] = ['', 0];
    while (!signal?.aborted) {
      const connection = new AbortController();
      const end = () => connection.abort();
      signal?.addEventListener('abort', end);
      let silent = setTimeout(end, SILENT_MS);
      try {
        const headers = { 'Last-Event-ID': last };
        const { answer, node } = await this.#ask('GET', 'watch', query, { headers, signal: connection.signal });
        for await (const line of lines(answer)) {
          clearTimeout(silent);
          const document = line.data === undefined ? undefined : JSON.parse(line.data);
          if (download && document?.value !== undefined) {
            const current = await this.#completed(item(document), { node, signal: connection.signal });
            // If the key is gone by now, its `deleted` event follows.
            if (current) yield { event: document.event, ...current };
          } else if (document) yield change(document);
          if (line.id !== undefined) [last, pauseMs] = [line.id, 0];
          silent = setTimeout(end, SILENT_MS);
        }
      } catch (error) {
        const status = error instanceof QuorateError ? error.status : undefined;
        if (status !== undefined && status < 500 && status !== 429) throw error;
      } finally {
        clearTimeout(silent);
        signal?.removeEventListener('abort', end);
        end();
      }
      await new Promise((resolve) => setTimeout(resolve, pauseMs));
      pauseMs = Math.min(2 * pauseMs + 100, MAX_PAUSE_MS);
      this.#pass();
    }
  }

  /** Moves the first node to the end of the list, so that the others are tried first. */
  #pass() {
    this.#nodes.push(...this.#nodes.splice(0, 1));
  }

  /**
   * @param {Bytes} key
   * @param {Options} options
   * @returns {Promise<Item | undefined>}
   */
  async #get(key, options) {
    for (;;) {
      try {
        const headers = { Accept: 'application/json' };
        const { document, tag, node } = await this.#json('GET', 'key', { key }, { ...options, headers });
        const found = { ...item(document), tag };
        if (!(found.value instanceof LongValue)) return found;
        const { answer } = await this.#ask('GET', 'key', { key }, { ...options, node, headers: ifMatch(tag) });
        const content = new Uint8Array(await answer.arrayBuffer().catch(() => new ArrayBuffer(0)));
        // Older nodes ignore `If-Match` on a read.
        if (tagOf(answer) !== tag) continue;
        if (content.length !== found.value.size) throw new QuorateError('unreachable', 'the value arrived incomplete');
        return { ...found, value: textOrBytes(content) };
      } catch (error) {
        if (!(error instanceof QuorateError)) throw error;
        if (error.code === 'not_found' && error.status === 404 && !error.missing) return undefined;
        if (error.code !== 'stale') throw error;
      }
    }
  }

  /**
   * Returns `listed` with its blob downloaded from the node that listed it, since another node may lag.
   * @param {Item} listed
   * @param {Options} options
   * @returns {Promise<Item | undefined>}
   */
  async #completed(listed, options) {
    if (!(listed.value instanceof LongValue)) return listed;
    const current = await this.#get(listed.key, options);
    return current && { key: current.key, value: current.value, conflict: current.conflict };
  }

  /**
   * Sends a request and parses the JSON response. This also rejects a proxy's login page, which has status 200 too.
   * @param {string} method
   * @param {string} path
   * @param {Record<string, Bytes>} query
   * @param {Options} [options]
   */
  async #json(method, path, query, options) {
    const { answer, node } = await this.#ask(method, path, query, options);
    const document = await answer.json().catch(() => {
      throw inDoubt(method, 'failed', `the response of ${node} is incomplete, or not from a node`, answer.status);
    });
    return { document, tag: tagOf(answer), node };
  }

  /**
   * Sends a request to the first reachable node. A write that may have been applied is not retried on another node.
   * @param {string} method
   * @param {string} path
   * @param {Record<string, Bytes>} query
   * @param {Options} [options]
   */
  async #ask(method, path, query, { headers, body, signal, node: only } = {}) {
    // Hex-encode keys so that proxies cannot normalize them.
    const digits = Object.entries(query).map(([name, value]) => `${name}_hex=${hex(bytes(value))}`);
    const target = `${path.startsWith('/') ? path : `${this.#place}/${path}`}?${digits.join('&')}`;
    const request = { method, headers: { ...this.#headers, ...headers }, body, signal };
    let failed;
    for (const node of only === undefined ? [...this.#nodes] : [only]) {
      let answer;
      try {
        answer = await fetch(node + target, request);
      } catch (error) {
        failed = error;
        this.#pass();
        if (method === 'GET' || wasNotSent(error)) continue;
        throw inDoubt(method, 'unreachable', `the connection to ${node} failed: ${error}`);
      }
      if (answer.ok) return { answer, node };
      throw await refusal(method, answer);
    }
    throw new QuorateError('unreachable', `no node is reachable: ${failed}`);
  }
}

/**
 * @param {string} method
 * @param {Response} answer
 */
async function refusal(method, answer) {
  const { code, detail, missing, outcome } = (await answer.json().catch(() => null)) ?? {};
  const { status } = answer;
  if (code !== undefined && detail !== undefined) return new QuorateError(code, detail, status, missing, outcome);
  // A proxy may have passed the request on before it failed.
  if (status >= 500) return inDoubt(method, 'failed', `HTTP ${status}`, status);
  return new QuorateError('failed', `HTTP ${status}`, status);
}

/**
 * Builds the error for a request that was sent but got no response from a node.
 * @param {string} method
 * @param {string} code
 * @param {string} message
 * @param {number} [status]
 */
function inDoubt(method, code, message, status) {
  if (method === 'GET') return new QuorateError(code, message, status);
  return new QuorateError(code, `${message}; the change may have been applied`, status, undefined, 'unknown');
}

/** @param {unknown} error */
function wasNotSent(error) {
  const cause = error instanceof Error ? error.cause : undefined;
  return cause instanceof Error && 'code' in cause && NOT_SENT.includes(String(cause.code));
}

/**
 * Parses server-sent events. An event with an id but no data only advances the position for resuming.
 * @param {Response} answer
 * @returns {AsyncGenerator<{ id?: string, data?: string }, void, void>}
 */
async function* lines(answer) {
  if (answer.body === null) return;
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    const events = text.split('\n\n');
    text = events.pop() ?? '';
    for (const event of events) {
      const field = (/** @type {string} */ name) =>
        event.split('\n').find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
      yield { id: field('id'), data: field('data') };
    }
  }
}

/**
 * @param {any} document
 * @returns {Item}
 */
function item({ key, value, conflict }) {
  return { key: unpacked(key), value: valueOf(value), conflict };
}

/**
 * @param {any} document
 * @returns {Change}
 */
function change({ event, key, value, conflict }) {
  if (key === undefined) return { event };
  if (value === undefined) return { event, key: unpacked(key) };
  return { event, ...item({ key, value, conflict }) };
}

/**
 * @param {any} value
 * @returns {Value}
 */
function valueOf(value) {
  if (typeof value === 'number') return value;
  if (Array.isArray(value)) return value.map(unpacked);
  const reference = typeof value === 'string' ? REFERENCE.exec(value) : null;
  return reference ? new LongValue(Number(reference[1])) : unpacked(value);
}

/**
 * Decodes bytes to a string if they are valid UTF-8 and fit in one, matching the JSON responses.
 * @param {Uint8Array} value
 * @returns {Bytes}
 */
function textOrBytes(value) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(value);
  } catch {
    return value;
  }
}

/**
 * Decodes bytes from JSON: a string, or a hex object if they are not UTF-8.
 * @param {string | { hex: string }} document
 * @returns {Bytes}
 */
function unpacked(document) {
  if (typeof document === 'string') return document;
  return Uint8Array.from(document.hex.match(/../g) ?? [], (digits) => parseInt(digits, 16));
}

/**
 * @param {Bytes} value
 * @returns {Uint8Array<ArrayBuffer>}
 */
function bytes(value) {
  if (typeof value === 'string') return new TextEncoder().encode(value);
  // `Uint8Array` would silently turn a number N into N zeros, and an object into an empty array.
  const isBytes = Array.isArray(value) || /Uint8Array|ArrayBuffer/.test(Object.prototype.toString.call(value));
  if (!isBytes) throw new TypeError('a key or value must be a string or a Uint8Array');
  return new Uint8Array(value);
}

/** @param {Uint8Array} value */
function hex(value) {
  return Array.from(value, (byte) => byte.toString(16).padStart(2, '0')).join('');
}

/**
 * @param {string | undefined} tag
 * @returns {Record<string, string>}
 */
function ifMatch(tag) {
  return tag === undefined ? {} : { 'If-Match': `"${tag}"` };
}

/** @param {Response} answer */
function tagOf(answer) {
  return answer.headers.get('Quorate-ETag')?.replaceAll('"', '');
}
