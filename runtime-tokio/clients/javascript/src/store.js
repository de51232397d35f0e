// Replicated key-value stores.

import { QuorateError, isAbsent, isTransient, ours } from './errors.js';
import { verifyProof } from './proofs.js';
import { follow } from './streams.js';
import { Transport, Upload } from './transport.js';
import {
  bytes,
  hex,
  hexQuery,
  ifMatch,
  pack,
  rejectUnknown,
  segment,
  several,
  shown,
  textOrBytes,
  unpack,
} from './wire.js';

/** @import { ProofQuery, Trust } from './proofs.js' */
/** @import { ClientOptions, Request } from './transport.js' */
/** @import { Bytes } from './wire.js' */

/** @typedef {number | bigint} Count A counter's value: a `bigint` only beyond `Number.MAX_SAFE_INTEGER`. */
/** @typedef {Bytes | Count | Bytes[] | LongValue} Value A register's bytes, a counter's value, or a set's members. */
/** @typedef {{ key: Bytes, value: Value, conflict: boolean, tag?: string }} Item A key and its current value. `tag` is
 * the ETag of this version, for conditional `put` and `delete`; only `get` sets it. */
/** @typedef {{ event: 'now' | 'live' | 'changed' | 'deleted' | 'reset', key?: Bytes, value?: Value,
 * conflict?: boolean }} Change An event of a watch. `now`: a value that existed when the watch began; `live`: the
 * initial values are complete; `reset`: discard any cached state, all current values follow. */
/** @typedef {{ partition: number, node: string, address?: string, token: number }} Owner The owner of a key in a ring:
 * its node, its instance's address, and a fencing token greater than that of any previous owner. */
/** @typedef {{ tag?: string, isNew?: boolean, signal?: AbortSignal }} PutOptions */
/** @typedef {{ download?: boolean, signal?: AbortSignal }} ReadOptions */

/** The largest value that a node accepts. */
const MAX_BLOB_BYTES = 256 * 2 ** 30;
/** Values above this size are blobs. */
const MAX_INLINE_BYTES = 256 * 2 ** 10;
/** Minimum timeout for each piece of a blob, which the node may have to flush to disk or fetch from a peer. */
const BLOB_TIMEOUT_MS = 60_000;
/** The slowest upload that does not time out. `fetch` reports no progress for a body that is not a stream. */
const MIN_UPLOAD_BYTES_PER_MS = 10;
/** The timeout of a `Store` that is created without a `Client`. */
const STANDALONE_TIMEOUT_MS = 30_000;
/** Matches the reference that replaces a blob (large value) in JSON responses. */
const REFERENCE = /^quorate-content-1:[0-9a-f]{64}:([1-9][0-9]*)(:[0-9a-f]{64})?$/;

/** A placeholder for a blob that was not downloaded because of `download: false`. */
export class LongValue {
  /** @param {number} size The blob's size in bytes. */
  constructor(size) {
    this.size = size;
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

/** A store of a mesh, from `Client.store`, or on its own with the given nodes. */
export class Store {
  #transport;
  #path;
  #maxValueBytes;
  #blobTimeoutMs;

  /**
   * @param {readonly string[] | Transport} [nodes] Node URLs, as for `Client`.
   * @param {ClientOptions & { name?: string, maxValueBytes?: number }} [options]
   */
  constructor(nodes = [], { name = 'main', maxValueBytes = MAX_BLOB_BYTES, ...options } = {}) {
    const { timeoutMs = STANDALONE_TIMEOUT_MS } = options;
    this.#transport = nodes instanceof Transport ? nodes : new Transport(nodes, { ...options, timeoutMs });
    this.#path = `/v1/stores/${segment(name)}`;
    this.#maxValueBytes = maxValueBytes;
    this.#blobTimeoutMs = Math.max(this.#transport.timeoutMs, BLOB_TIMEOUT_MS);
  }

  /**
   * Returns the item at `key`, or undefined if there is none. With `download: false`, a blob is a `LongValue`.
   * @param {Bytes} key
   * @param {ReadOptions} [options]
   * @returns {Promise<Item | undefined>}
   */
  async get(key, options = {}) {
    return this.#get(key, undefined, options);
  }

  /**
   * Sets `key` to `value` and returns the new ETag. With `tag`, writes only if the key has that ETag; with `isNew`,
   * only if the key does not exist. Conditions are checked against the contacted node's replica only.
   * @param {Bytes} key
   * @param {Bytes} value
   * @param {PutOptions} [options]
   */
  async put(key, value, options = {}) {
    const body = bytes(value);
    return this.#put(
      key,
      body,
      body.length > MAX_INLINE_BYTES ? this.#uploadTimeoutMs(body.length) : undefined,
      options,
    );
  }

  /**
   * Like `put`, but streams the value. If reading it fails, the key is unchanged. In a browser, pass a `Blob`.
   * @param {Bytes} key
   * @param {Blob | AsyncIterable<Uint8Array>} source
   * @param {PutOptions} [options]
   */
  async upload(key, source, options = {}) {
    if (source instanceof Blob) return this.#put(key, source, this.#uploadTimeoutMs(source.size), options);
    const upload = new Upload(source);
    try {
      return await this.#put(key, upload, this.#blobTimeoutMs, options);
    } finally {
      upload.close();
    }
  }

  /**
   * Yields the value of `key` in pieces. An interrupted transfer continues where it stopped, on any node. Throws
   * `not_found` if there is no such key, and `stale` if the value is replaced meanwhile.
   * @param {Bytes} key
   * @param {{ signal?: AbortSignal }} [options]
   * @returns {AsyncGenerator<Uint8Array, void, void>}
   */
  async *download(key, { signal } = {}) {
    const { found, node } = await this.#describe(key, undefined, signal);
    if (found.value instanceof LongValue) yield* this.#content(found, found.value.size, node, signal);
    else if (typeof found.value === 'number' || typeof found.value === 'bigint' || Array.isArray(found.value)) {
      throw new QuorateError('refused', `cannot download key ${shown(key)}: it is a counter or a set; use \`get\``);
    } else yield bytes(found.value);
  }

  /**
   * Deletes `key`, or throws `not_found`. With `tag`, deletes it only if it has that ETag.
   * @param {Bytes} key
   * @param {{ tag?: string, signal?: AbortSignal }} [options]
   */
  async delete(key, { tag, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    await this.#transport.call({ ...this.#request('DELETE', 'key', 'delete', key), headers: ifMatch(tag), signal });
  }

  /**
   * Adds `delta` to the counter at `key` and returns the new value, or undefined with a write-only token.
   * @param {Bytes} key
   * @param {Count} [delta]
   * @param {{ signal?: AbortSignal }} [options]
   * @returns {Promise<Count | undefined>}
   */
  async add(key, delta = 1, { signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    if (typeof delta !== 'bigint' && !Number.isSafeInteger(delta)) {
      throw new RangeError(`\`delta\` must be a safe integer or a bigint, not ${delta}`);
    }
    const { document } = await this.#transport.call({
      ...this.#request('POST', 'counters', 'add to', key),
      body: `{"add":${delta}}`,
      mayWithhold: true,
      signal,
    });
    return document?.counter ? BigInt(document.counter) : document;
  }

  /**
   * Adds and removes members of the set at `key`, atomically.
   * @param {Bytes} key
   * @param {{ add?: readonly Bytes[], remove?: readonly Bytes[], signal?: AbortSignal }} change
   */
  async updateSet(key, { add = [], remove = [], signal, ...unknown }) {
    rejectUnknown(unknown);
    const body = JSON.stringify({ add: several(add, 'add').map(pack), remove: several(remove, 'remove').map(pack) });
    await this.#transport.call({ ...this.#request('POST', 'sets', 'update', key), body, signal });
  }

  /**
   * Yields the items with this prefix, in key order. With `download: false`, a blob is a `LongValue`.
   * @param {Bytes} [prefix]
   * @param {ReadOptions} [options]
   * @returns {AsyncGenerator<Item, void, void>}
   */
  async *list(prefix = '', options = {}) {
    const request = {
      method: 'GET',
      path: `${this.#path}/keys`,
      action: `list prefix ${shown(prefix)}`,
      expects: 'items',
    };
    /** @type {Bytes | undefined} */
    let after;
    for (let failures = 0; ;) {
      const query = hexQuery({ prefix, after });
      const { document: page, node } = await this.#transport.call({ ...request, query, signal: options.signal });
      try {
        for (const listed of page.items.map(item)) {
          const completed = await this.#completed(listed, node, options);
          if (completed) yield completed;
          [after, failures] = [listed.key, 0];
        }
      } catch (error) {
        // The node failed during a download. List the rest again, on the next one.
        failures += 1;
        if (!isTransient(ours(error)) || failures >= this.#transport.nodes.length) throw error;
        continue;
      }
      if (page.next === undefined) return;
      after = unpack(page.next);
    }
  }

  /**
   * Fetches the proof for a key or a prefix and verifies it, so that the node need not be trusted. Throws
   * `invalid_proof` if it is refused. The token must be able to read the whole store.
   * @param {ProofQuery} query
   * @param {Trust} trust
   * @param {{ signal?: AbortSignal }} [options]
   */
  async prove(query, trust, { signal } = {}) {
    const { key, prefix } = query;
    const { document } = await this.#transport.call({
      method: 'GET',
      path: `${this.#path}/${key === undefined ? 'proofs' : 'proof'}`,
      action: `prove ${shown(key ?? prefix ?? '')}`,
      query: hexQuery({ key, prefix }),
      expects: 'proof',
      signal,
    });
    return verifyProof(document.proof, query, trust);
  }

  /**
   * Yields the current values and then every change, until `signal` aborts or the client is closed. If the connection
   * is lost, resumes on the next node with the current value of each key that changed.
   * @param {ReadOptions & { prefix?: Bytes, key?: Bytes }} [options]
   * @returns {AsyncGenerator<Change, void, void>}
   */
  async *watch({ prefix, key, ...options } = {}) {
    const [path, action] = [`${this.#path}/watch`, `watch ${shown(key ?? prefix ?? '')}`];
    yield* follow(this.#transport, {
      request: { method: 'GET', path, action, query: hexQuery({ prefix, key }), signal: options.signal },
      /** @returns {Promise<Change[]>} */
      translate: async (document, node) => {
        const { event } = document;
        if (document.key === undefined) return [{ event }];
        if (document.value === undefined) return [{ event, key: unpack(document.key) }];
        const current = await this.#completed(item(document), node, options);
        // If the key is gone by now, its `deleted` event follows.
        return current ? [{ event, ...current }] : [];
      },
    });
  }

  /**
   * Returns the owner of `key` in the ring `app`. Throws `unreachable` if it currently has none.
   * @param {string} app
   * @param {Bytes} key
   * @param {{ signal?: AbortSignal }} [options]
   * @returns {Promise<Owner>}
   */
  async owner(app, key, { signal } = {}) {
    const request = { ...this.#request('GET', '', 'find the owner of', key), path: `/v1/apps/${segment(app)}/owner` };
    const { document } = await this.#transport.call({ ...request, expects: 'token', cluster: true, signal });
    const { partition, node, address, token } = document;
    return { partition, node, address: address ?? undefined, token };
  }

  /**
   * @param {string} method
   * @param {string} route
   * @param {string} verb
   * @param {Bytes} key
   * @returns {Request}
   */
  #request(method, route, verb, key) {
    return {
      method,
      path: `${this.#path}/${route}`,
      action: `${verb} key ${shown(key)}`,
      query: [['key_hex', hex(key)]],
    };
  }

  /** @param {number} size */
  #uploadTimeoutMs(size) {
    return this.#blobTimeoutMs + size / MIN_UPLOAD_BYTES_PER_MS;
  }

  /**
   * @param {Bytes} key
   * @param {Request['body']} body
   * @param {number | undefined} timeoutMs
   * @param {PutOptions} options
   */
  async #put(key, body, timeoutMs, { tag, isNew = false, signal, ...unknown }) {
    rejectUnknown(unknown);
    const headers = { ...ifMatch(tag), ...(isNew ? { 'If-None-Match': '*' } : {}) };
    const request = { ...this.#request('PUT', 'key', 'put', key), headers, body, timeoutMs, signal };
    return (await this.#transport.call(request)).tag;
  }

  /**
   * @param {Bytes} key
   * @param {string | undefined} only
   * @param {AbortSignal | undefined} signal
   */
  async #describe(key, only, signal) {
    const request = { ...this.#request('GET', 'key', 'get', key), headers: { Accept: 'application/json' } };
    const { document, tag, node } = await this.#transport.call({ ...request, expects: 'value', node: only, signal });
    return { found: { ...item(document), tag }, node };
  }

  /**
   * @param {Bytes} key
   * @param {string | undefined} only
   * @param {ReadOptions} options
   * @returns {Promise<Item | undefined>}
   */
  async #get(key, only, { download = true, signal }) {
    for (;;) {
      try {
        const { found, node } = await this.#describe(key, only, signal);
        if (!(download && found.value instanceof LongValue)) return found;
        const { size } = found.value;
        if (size > this.#maxValueBytes) {
          const message =
            `the value of key ${shown(key)} has ${size} bytes, and \`maxValueBytes\` is ${this.#maxValueBytes}: ` +
            'stream it with `download`, or pass `download: false`';
          throw new QuorateError('refused', message);
        }
        const content = new Uint8Array(size);
        let offset = 0;
        for await (const piece of this.#content(found, size, node, signal)) {
          content.set(piece, offset);
          offset += piece.length;
        }
        return { ...found, value: textOrBytes(content) };
      } catch (thrown) {
        const error = ours(thrown);
        if (isAbsent(error)) return undefined;
        if (error.code !== 'stale') throw error;
      }
    }
  }

  /**
   * Returns `listed` with its blob, as the node that listed it has it, since another node may lag.
   * @param {Item} listed
   * @param {string} node
   * @param {ReadOptions} options
   * @returns {Promise<Item | undefined>}
   */
  async #completed(listed, node, options) {
    if (!(options.download ?? true) || !(listed.value instanceof LongValue)) return listed;
    const current = await this.#get(listed.key, node, options);
    return current && { key: current.key, value: current.value, conflict: current.conflict };
  }

  /**
   * Yields the blob of exactly this version. Gives up when no node delivers any further byte.
   * @param {Item} item
   * @param {number} size
   * @param {string} first
   * @param {AbortSignal | undefined} signal
   */
  async *#content({ key, tag }, size, first, signal) {
    const nodes = [first, ...this.#transport.nodes.filter((node) => node !== first)];
    const request = { ...this.#request('GET', 'key', 'download', key), timeoutMs: this.#blobTimeoutMs, signal };
    const replaced = new QuorateError('stale', `key ${shown(key)} changed during its download: start again`);
    for (let offset = 0, failures = 0; offset < size;) {
      let exchange;
      try {
        const headers = { ...ifMatch(tag), ...(offset > 0 ? { Range: `bytes=${offset}-` } : {}) };
        exchange = await this.#transport.open({ ...request, headers }, nodes[0]);
        // Older nodes ignore `If-Match` on a read.
        if (exchange.tag !== tag) throw exchange.tag ? replaced : exchange.foreign();
        // A proxy may ignore `Range`.
        for (let piece, position = exchange.status === 206 ? offset : 0; (piece = await exchange.read());) {
          const start = position;
          position += piece.length;
          if (position > size) throw exchange.foreign();
          if (position <= offset) continue;
          yield piece.subarray(offset - start);
          [offset, failures] = [position, 0];
        }
        if (offset < size) throw new QuorateError('unreachable', `the value of key ${shown(key)} arrived incomplete`);
      } catch (thrown) {
        signal?.throwIfAborted();
        const error = ours(thrown);
        const lacksVersion = error.code === 'stale' || isAbsent(error);
        if (!lacksVersion && !isTransient(error)) throw error;
        failures += 1;
        // Any other node may only be lagging.
        if (lacksVersion && (nodes[0] === first || failures > nodes.length)) throw replaced;
        if (failures > nodes.length) {
          const message = `cannot download key ${shown(key)} beyond byte ${offset} from any node: ${error.message}`;
          throw new QuorateError('unreachable', message, error.status);
        }
        nodes.push(...nodes.splice(0, 1));
      } finally {
        exchange?.close();
      }
    }
  }
}

/**
 * @param {any} document
 * @returns {Item}
 */
function item({ key, value, conflict }) {
  return { key: unpack(key), value: valueOf(value), conflict };
}

/**
 * @param {any} value
 * @returns {Value}
 */
function valueOf(value) {
  if (typeof value === 'number') return value;
  if (value.counter) return BigInt(value.counter);
  if (Array.isArray(value)) return value.map(unpack);
  const reference = typeof value === 'string' ? REFERENCE.exec(value) : null;
  return reference ? new LongValue(Number(reference[1])) : unpack(value);
}
