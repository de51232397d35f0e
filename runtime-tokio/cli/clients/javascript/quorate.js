/**
 * A client for the keys of a Quorate store, over HTTP and without dependencies: for browsers and Node.js 20.
 *
 *     const store = new Store(['http://127.0.0.1:4480'], { token });
 *     await store.put('colour', 'green');
 *     for await (const change of store.watch({ prefix: 'co' })) console.log(change);
 *
 * Several nodes may be given, and an unreachable one is skipped. A node's URL may have a path, as in
 * `https://example.org/quorate`. Keys and values are text, or bytes where they are none.
 * Counters are exact up to 9007199254740991. In a browser the page has to come from the node itself, or both through one
 * proxy: a node answers no other site's pages.
 */

/** @typedef {string | Uint8Array} Bytes Text, or what is no text. */
/** @typedef {Bytes | number | Bytes[] | LongValue} Value A register's, a counter's, or the members of a set. */
/** @typedef {{ key: Bytes, value: Value, conflict: boolean, tag?: string }} Item What stands at a key. `tag` names this
 * state of it, for the conditions of `put` and `delete`; only `get` says it. */
/** @typedef {{ event: 'now' | 'live' | 'changed' | 'deleted' | 'reset', key?: Bytes, value?: Value, conflict?: boolean }}
 * Change What a watch tells. `now`: what stood there as the watch began; `live`: that was all; `reset`: forget what you
 * know, all that stands there follows. */
/** @typedef {{ partition: number, node: string, address?: string, token: number }} Owner Who owns a key of a ring: the
 * node, where its program is reached, and a token greater than that of any owner before. */

/** @typedef {{ headers?: Record<string, string>, body?: Uint8Array<ArrayBuffer> | string, signal?: AbortSignal,
 * node?: string }} Options Parts of a request. With `node`, no other node is tried. */

/** A watch that says nothing for so long is dead: a node says something every 15 seconds. */
const SILENT_MS = 30_000;
/** The longest pause between two attempts to go on watching. */
const MAX_PAUSE_MS = 5_000;
/** What a JSON document has in place of a long value. */
const REFERENCE = /^quorate-content-1:[0-9a-f]{64}:([1-9][0-9]*)(:[0-9a-f]{64})?$/;
/** Errors of Node.js that occur before anything is sent. Browsers do not say. */
const NOT_SENT = ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'UND_ERR_CONNECT_TIMEOUT'];

/** Stands in for a value that `list` or `watch` did not download because of `download: false`. */
export class LongValue {
  /** @param {number} size In bytes. */
  constructor(size) {
    this.size = size;
  }
}

/** A node refused, or none was reached. */
export class QuorateError extends Error {
  /**
   * @param {string} code As commands have it: `stale`, `refused`, `unreachable` and others.
   * @param {string} message
   * @param {number} [status] That of the HTTP answer, if there was one.
   * @param {string} [missing] `store` if there is no store of that name, `path` if the node's URL is wrong.
   * @param {string} [outcome] `unknown` if a change may have been made despite the error: read before you repeat it.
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
 * The partition of a ring to which `key` belongs: by the CRC-32 of its bytes.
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

/** A store of a mesh, through one of its nodes. */
export class Store {
  /** @type {string[]} */
  #nodes;
  /** @type {Record<string, string>} */
  #headers;
  /** @type {string} */
  #place;

  /**
   * @param {string[]} [nodes] In a browser, the page's origin by default; a URL may then be a path, as in `/quorate`.
   * @param {{ token?: string, name?: string }} [options]
   */
  constructor(nodes = [], { token, name = 'main' } = {}) {
    this.#place = `/v1/stores/${encodeURIComponent(name)}`;
    const own = 'location' in globalThis ? globalThis.location.origin : 'http://127.0.0.1:4480';
    this.#nodes = nodes.length > 0 ? nodes.map((node) => node.replace(/\/+$/, '')) : [own];
    this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}` };
  }

  /**
   * The item at `key`, with its whole value however long that is; undefined if there is none.
   * @param {Bytes} key
   * @returns {Promise<Item | undefined>}
   */
  async get(key) {
    return this.#get(key, {});
  }

  /**
   * Puts `value` at `key`, and returns its tag: only over what has `tag`, or only where nothing stands (`isNew`). The
   * conditions hold against what the node knows: see the guide.
   * @param {Bytes} key
   * @param {Bytes} value
   * @param {{ tag?: string, isNew?: boolean }} [condition]
   */
  async put(key, value, { tag, isNew = false } = {}) {
    const headers = { ...ifMatch(tag), ...(isNew ? { 'If-None-Match': '*' } : {}) };
    return (await this.#json('PUT', 'key', { key }, { headers, body: bytes(value) })).tag;
  }

  /**
   * Removes what stands at `key`; only what has `tag`, if one is given.
   * @param {Bytes} key
   * @param {{ tag?: string }} [condition]
   */
  async delete(key, { tag } = {}) {
    await this.#json('DELETE', 'key', { key }, { headers: ifMatch(tag) });
  }

  /**
   * Adds to the counter at `key`, and returns its number.
   * @param {Bytes} key
   */
  async add(key, delta = 1) {
    const { document } = await this.#json('POST', 'counters', { key }, { body: JSON.stringify({ add: delta }) });
    return Number(document);
  }

  /**
   * All keys that start so, in order. With `download: false`, a long value is returned as a `LongValue`.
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
   * Who owns `key` now in the ring `app`; the error `unreachable` if nobody does at the moment.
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
   * What stands there, and then every change, until `signal` ends it. When the connection is lost it goes on by itself,
   * at the next node too, with what was missed. With `download: false`, a long value is returned as a `LongValue`.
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

  /** The others are tried first from now on. */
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
   * `listed` with a long value downloaded. It comes from the node that listed it: another may be behind.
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
   * The JSON document of an answer. A proxy's login page has the status 200 too, but is no such document.
   * @param {string} method
   * @param {string} path
   * @param {Record<string, Bytes>} query
   * @param {Options} [options]
   */
  async #json(method, path, query, options) {
    const { answer, node } = await this.#ask(method, path, query, options);
    const document = await answer.json().catch(() => {
      throw inDoubt(method, 'failed', `the response of ${node} is incomplete, or not a node's`, answer.status);
    });
    return { document, tag: tagOf(answer), node };
  }

  /**
   * The answer of the first node that is reached. What may have been done already is not asked of another.
   * @param {string} method
   * @param {string} path
   * @param {Record<string, Bytes>} query
   * @param {Options} [options]
   */
  async #ask(method, path, query, { headers, body, signal, node: only } = {}) {
    // In digits, keys pass through every proxy as they are.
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
    throw new QuorateError('unreachable', `no node answers: ${failed}`);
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
 * The error of a request that was sent and got no answer from a node.
 * @param {string} method
 * @param {string} code
 * @param {string} message
 * @param {number} [status]
 */
function inDoubt(method, code, message, status) {
  if (method === 'GET') return new QuorateError(code, message, status);
  return new QuorateError(code, `${message}; whether the change was made is not known`, status, undefined, 'unknown');
}

/** @param {unknown} error */
function wasNotSent(error) {
  const cause = error instanceof Error ? error.cause : undefined;
  return cause instanceof Error && 'code' in cause && NOT_SENT.includes(String(cause.code));
}

/**
 * Events with the id of who has them. One whose id comes without data only says that.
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
 * Text where the bytes are UTF-8 and fit a string, as in JSON documents.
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
 * Bytes in JSON: a string, or digits where they are no text.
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
  // `Uint8Array` would turn a number into so many zeros, and an object into no bytes.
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
