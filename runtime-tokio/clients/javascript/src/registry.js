// The cluster's registry: linearizable keys, transactions and watches.

import { unlessAbsent } from './errors.js';
import { follow } from './streams.js';
import { bytes, hex, hexQuery, ifMatch, pack, rejectUnknown, shown, unpack } from './wire.js';

/** @import { Request, Transport } from './transport.js' */
/** @import { Bytes, Query } from './wire.js' */

/** @typedef {'linearizable' | 'by_lease' | 'local'} Consistency `local` needs no quorum, but may be stale. */
/**
 * A registry key with its value. `modRevision` is the revision of its last change, for `ifRevision`.
 * @typedef {{ key: Bytes, value: Bytes, createRevision: number, modRevision: number, version: number,
 *   lease?: number }} Entry
 */
/**
 * An event of a watch. `now`: an entry that existed when the watch began; `live`: the initial entries are complete;
 * `reset`: discard any cached state, all current entries follow. The changes of a transaction share one revision.
 * @typedef {{ event: 'live' | 'reset' }
 *   | { event: 'now', key: Bytes, entry: Entry }
 *   | { event: 'put', key: Bytes, entry: Entry, revision: number }
 *   | { event: 'deleted', key: Bytes, revision: number }} RegistryChange
 */
/** @typedef {{ readonly name: string, readonly token: number }} Fence A `Lock`, or any lock name and fencing token. */
/** @typedef {'=' | '!=' | '<' | '>'} Relation */
/**
 * A condition of a transaction, as in `['job', 'version', '=', 0]`. A missing key's numbers are 0.
 * @typedef {readonly [key: Bytes, field: 'value', relation: Relation, operand: Bytes]
 *   | readonly [key: Bytes, field: 'version' | 'createRevision' | 'modRevision', relation: Relation, operand: number]
 * } Compare
 */
/** @typedef {{ put: Bytes, value: Bytes, lease?: number } | { delete: Bytes } | { get: Bytes }} Operation */
/**
 * @typedef {object} TxnResult
 * @property {boolean} succeeded Whether every comparison held, so that `success` ran.
 * @property {number} revision
 * @property {(Entry | number | boolean | undefined)[]} results For each operation that ran: the new version for `put`,
 *   whether the key existed for `delete`, and the entry for `get`.
 */
/** @typedef {{ ifRevision?: number, fence?: Fence, signal?: AbortSignal }} WriteOptions */

/** Number of a watch's most recently changed initial keys whose revisions it remembers, to drop repeated changes. */
const MAX_REMEMBERED_KEYS = 16_384;

/** The cluster's linearizable key-value store, from `Client.registry`. */
export class Registry {
  #transport;

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * Returns the entry at `key`, or undefined if there is none.
   * @param {Bytes} key
   * @param {{ read?: Consistency, signal?: AbortSignal }} [options]
   * @returns {Promise<Entry | undefined>}
   */
  async get(key, { read = 'linearizable', signal } = {}) {
    const request = { ...keyRequest('GET', key, [['read', read]]), headers: { Accept: 'application/json' } };
    const answer = await unlessAbsent(this.#transport.call({ ...request, expects: 'version', signal }));
    return answer && entry(answer.document);
  }

  /**
   * Sets `key` to `value`, and returns the revision of the change. Throws `stale` unless the key was last changed at
   * `ifRevision`, where 0 means that it does not exist. Throws `old_token` unless `fence` is the lock's current holder.
   * The key is deleted when the lease with id `lease` ends.
   * @param {Bytes} key
   * @param {Bytes} value
   * @param {WriteOptions & { lease?: number }} [options]
   * @returns {Promise<number>}
   */
  async put(key, value, { lease, ...options } = {}) {
    const request = write('PUT', key, lease === undefined ? [] : [['lease', String(lease)]], options);
    return (await this.#transport.call({ ...request, body: bytes(value) })).document.revision;
  }

  /**
   * Deletes `key`, and returns whether it existed. The conditions are those of `put`.
   * @param {Bytes} key
   * @param {WriteOptions} [options]
   */
  async delete(key, options = {}) {
    return (await unlessAbsent(this.#transport.call(write('DELETE', key, [], options)))) !== undefined;
  }

  /**
   * Yields the entries with this prefix, in key order. Each page is read at its own revision.
   * @param {Bytes} [prefix]
   * @param {{ keysOnly?: boolean, read?: Consistency, signal?: AbortSignal }} [options]
   * @returns {AsyncGenerator<Entry, void, void>}
   */
  async *list(prefix = '', { keysOnly = false, read = 'linearizable', signal } = {}) {
    for (let after; ;) {
      const request = page(prefix, [...hexQuery({ after }), ['keys_only', String(keysOnly)], ['read', read]]);
      const { document } = await this.#transport.call({ ...request, signal });
      yield* document.items.map(entry);
      if (document.next === undefined) return;
      after = unpack(document.next);
    }
  }

  /**
   * Atomically runs `success` if every comparison holds, and `failure` if not.
   * @param {{ compare?: readonly Compare[], success?: readonly Operation[], failure?: readonly Operation[],
   *   fence?: Fence, signal?: AbortSignal }} transaction
   * @returns {Promise<TxnResult>}
   */
  async txn({ compare = [], success = [], failure = [], fence, signal, ...unknown }) {
    rejectUnknown(unknown);
    const body = JSON.stringify({
      compare: compare.map(comparison),
      then: success.map(operation),
      otherwise: failure.map(operation),
      fence: fence && { name: fence.name, token: fence.token },
    });
    const request = { method: 'POST', path: '/v1/registry/txn', action: 'run the transaction', expects: 'held' };
    const { document } = await this.#transport.call({ ...request, body, cluster: true, signal });
    return { succeeded: document.held, revision: document.revision, results: document.outcomes.map(result) };
  }

  /**
   * Yields the current entries and then every change, once and in order, until `signal` aborts or the client is closed.
   * With `fromRevision`, yields only the changes from that revision on. If the connection is lost, resumes on the next
   * node. If the missed changes are no longer known, yields `reset` and starts over.
   * @param {{ prefix?: Bytes, key?: Bytes, fromRevision?: number, signal?: AbortSignal }} [options]
   * @returns {AsyncGenerator<RegistryChange, void, void>}
   */
  watch({ prefix, key, fromRevision, signal } = {}) {
    const target = key ?? prefix ?? '';
    const [action, query] = [`watch ${shown(target)} in the registry`, hexQuery({ prefix, key })];
    const request = { method: 'GET', path: '/v1/registry/watch', action, query, signal };
    return follow(this.#transport, new Watch(request, quorumProbe(target), fromRevision));
  }
}

/**
 * Returns a small linearizable read that any caller who may watch `prefix` is allowed.
 * @param {Bytes} prefix
 */
export function quorumProbe(prefix) {
  return page(prefix, [
    ['keys_only', 'true'],
    ['limit', '1'],
  ]);
}

class Watch {
  #isListing;
  #isLive = false;
  #owesReset = false;
  /** @type {Map<string, number>} */
  #listed = new Map();

  /**
   * @param {Request} request
   * @param {Request} probe
   * @param {number | undefined} start
   */
  constructor(request, probe, start) {
    this.request = request;
    this.probe = probe;
    // As an event id, a compacted revision gives `reset` and not an error.
    this.lastId = start === undefined ? undefined : `${Math.max(start, 1)}.0`;
    this.#isListing = start === undefined;
  }

  begin() {
    // An unfinished listing cannot be resumed.
    if (!this.#isListing) return;
    this.lastId = undefined;
    this.#owesReset ||= this.#listed.size > 0;
    this.#listed.clear();
  }

  /**
   * @param {any} document
   * @returns {RegistryChange[]}
   */
  translate(document) {
    const { event, revision } = document;
    /** @type {RegistryChange[]} */
    const changes = this.#owesReset || event === 'reset' ? [{ event: 'reset' }] : [];
    this.#owesReset = false;
    if (event === 'reset') {
      [this.#isListing, this.#isLive, this.#listed] = [true, false, new Map()];
    } else if (event === 'now') {
      const found = entry(document);
      this.#remember(found);
      changes.push({ event, key: found.key, entry: found });
    } else if (event === 'live' && !this.#isLive) {
      [this.#isListing, this.#isLive] = [false, true];
      this.#listed = new Map([...this.#listed].filter(([, listedAt]) => listedAt >= document.from));
      changes.push({ event });
    } else if (event === 'put' || event === 'deleted') {
      const key = unpack(document.key);
      // Changes start at the revision of the listing's first page, so later pages may include them already.
      if (revision <= (this.#listed.get(hex(key)) ?? 0)) return changes;
      changes.push(event === 'put' ? { event, key, entry: entry(document), revision } : { event, key, revision });
    }
    return changes;
  }

  /** @param {Entry} found */
  #remember({ key, modRevision }) {
    this.#listed.set(hex(key), modRevision);
    if (this.#listed.size < 2 * MAX_REMEMBERED_KEYS) return;
    this.#listed = new Map([...this.#listed].sort(([, a], [, b]) => b - a).slice(0, MAX_REMEMBERED_KEYS));
  }
}

/**
 * @param {Bytes} prefix
 * @param {Query} query
 * @returns {Request}
 */
function page(prefix, query) {
  const request = { method: 'GET', path: '/v1/registry/keys', action: `list registry prefix ${shown(prefix)}` };
  return { ...request, query: [...hexQuery({ prefix }), ...query], expects: 'items', cluster: true };
}

/**
 * @param {string} method
 * @param {Bytes} key
 * @param {Query} query
 * @returns {Request}
 */
function keyRequest(method, key, query) {
  const action = `${method.toLowerCase()} registry key ${shown(key)}`;
  return { method, path: '/v1/registry/key', action, query: [...hexQuery({ key }), ...query], cluster: true };
}

/**
 * @param {string} method
 * @param {Bytes} key
 * @param {Query} query
 * @param {WriteOptions} options
 * @returns {Request}
 */
function write(method, key, query, { ifRevision, fence, signal, ...unknown }) {
  rejectUnknown(unknown);
  const headers = ifRevision === 0 ? { 'If-None-Match': '*' } : ifMatch(ifRevision?.toString());
  const request = keyRequest(method, key, fence ? [...query, ['fence', `${fence.name}:${fence.token}`]] : query);
  return { ...request, headers, expects: 'revision', signal };
}

/**
 * @param {any} document
 * @returns {Entry}
 */
function entry({ key, value, create_revision: createRevision, mod_revision: modRevision, version, lease }) {
  return { key: unpack(key), value: unpack(value), createRevision, modRevision, version, ...(lease && { lease }) };
}

/** @param {Compare} compare */
function comparison([key, field, relation, operand]) {
  const subject = { [field.replace('Revision', '_revision')]: typeof operand === 'number' ? operand : pack(operand) };
  return { key: pack(key), subject, relation };
}

/** @param {Operation} step */
function operation(step) {
  if ('put' in step) return { put: { key: pack(step.put), value: pack(step.value), lease: step.lease } };
  if ('delete' in step) return { delete: { key: pack(step.delete) } };
  if ('get' in step) return { get: { key: pack(step.get) } };
  throw new TypeError("a transaction's operation must have a `put`, `delete` or `get` key");
}

/** @param {any} outcome */
function result({ put, deleted, got }) {
  return put?.version ?? deleted?.existed ?? (got ? entry(got) : undefined);
}
