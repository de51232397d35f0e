// Service discovery.

import { QuorateError, isAbsent, ours, unlessAbsent } from './errors.js';
import { ATTEMPTS_PER_TTL, DEFAULT_TTL_MS, GRACE_MS, RENEWALS_PER_TTL } from './locks.js';
import { quorumProbe } from './registry.js';
import { follow } from './streams.js';
import { Backoff, MAX_PAUSE_MS, now, sleep } from './timing.js';
import { duration, rejectUnknown, repeated, segment, several } from './wire.js';

/** @import { Request, Transport } from './transport.js' */
/** @import { Query } from './wire.js' */

/** @typedef {{ name: string, instances: number, healthy: number, tags: string[] }} Service A summary of a service. */
/**
 * @typedef {object} Instance
 * @property {string} service
 * @property {string} id
 * @property {string} address
 * @property {number} port
 * @property {string[]} tags
 * @property {Record<string, string>} meta
 * @property {'passing' | 'warning' | 'critical'} state A `critical` instance should get no traffic.
 * @property {string} node
 * @property {string} [app]
 * @property {string} [why] The result of the last health check, if it failed.
 */
/**
 * An event of a watch. `now`: an instance that existed when the watch began; `live`: the initial instances are
 * complete. `deleted` has the instance as it was last seen.
 * @typedef {{ event: 'live' } | { event: 'now' | 'changed' | 'deleted', instance: Instance }} ServiceChange
 */
/** @typedef {{ tags?: readonly string[], meta?: Record<string, string>, signal?: AbortSignal }} Filter */

/** Maximum number of instances that a watch remembers, which is the registry's limit on keys. */
const MAX_WATCHED_INSTANCES = 2 ** 20;

/** Repeats a registration until it is stopped. */
export class Renewer {
  #stopped = new AbortController();
  #cleanup = () => this.deregister();
  #transport;
  #request;
  #onStop;
  /** @type {Promise<void> | undefined} */
  #renewals;
  /** @type {QuorateError | undefined} */
  error;

  /**
   * @param {Transport} transport
   * @param {Request} request
   * @param {() => void} onStop
   */
  constructor(transport, request, onStop) {
    this.#transport = transport;
    this.#request = request;
    this.#onStop = onStop;
  }

  /**
   * @param {number} ttlMs
   * @param {number} registeredAt
   */
  start(ttlMs, registeredAt) {
    this.#transport.cleanups.add(this.#cleanup);
    this.#renewals = this.#renew(ttlMs, registeredAt);
  }

  async stop() {
    this.#stopped.abort();
    this.#transport.cleanups.delete(this.#cleanup);
    this.#onStop();
    // A renewal that is under way would register the instance again.
    await this.#renewals;
  }

  async deregister() {
    // The id may belong to a newer registration by now.
    if (this.#stopped.signal.aborted) return false;
    await this.stop();
    try {
      const removal = { ...this.#request, method: 'DELETE', body: undefined };
      await this.#transport.call({ ...removal, cleanup: true, deadline: now() + GRACE_MS });
      return true;
    } catch (error) {
      return isAbsent(ours(error));
    }
  }

  /**
   * @param {number} ttlMs
   * @param {number} registeredAt
   */
  async #renew(ttlMs, registeredAt) {
    const [transport, { signal }, intervalMs] = [this.#transport, this.#stopped, ttlMs / RENEWALS_PER_TTL];
    const timeoutMs = Math.min(transport.timeoutMs, ttlMs / ATTEMPTS_PER_TTL);
    const backoff = new Backoff(Math.min(intervalMs, MAX_PAUSE_MS));
    for (let due = registeredAt + intervalMs; ;) {
      await sleep(due - now(), signal, transport.closed);
      if (signal.aborted || transport.closed.aborted) return;
      try {
        // As a cleanup it is not interrupted by `close`, so it cannot overtake the removal.
        const { sentAt } = await transport.call({ ...this.#request, timeoutMs, cleanup: true });
        [this.error, due] = [undefined, sentAt + intervalMs];
        backoff.reset();
      } catch (error) {
        this.error = ours(error);
        due = now() + transport.retrying(this.error, backoff);
      }
    }
  }
}

/** A registered instance, from `Services.register`. */
export class Registration {
  #renewer;

  /** @param {Renewer} renewer */
  constructor(renewer) {
    this.#renewer = renewer;
  }

  /** The error of the last renewal, if it failed. Renewals continue, and restore an expired instance. */
  get error() {
    return this.#renewer.error;
  }

  /** Removes the instance. Resolves to false if no node confirmed that; one with a TTL then expires. */
  deregister() {
    return this.#renewer.deregister();
  }
}

/** The cluster's service catalogue, from `Client.services`. Reads come from the contacted node's copy. */
export class Services {
  #transport;
  /** @type {Map<string, Renewer>} */
  #registered = new Map();

  /** @param {Transport} transport */
  constructor(transport) {
    this.#transport = transport;
  }

  /**
   * Returns all services.
   * @param {{ signal?: AbortSignal }} [options]
   * @returns {Promise<Service[]>}
   */
  async list({ signal } = {}) {
    const request = { method: 'GET', path: '/v1/services', action: 'list the services', expects: 'services' };
    /** @type {any[]} */
    const found = (await this.#transport.call({ ...request, cluster: true, signal })).document.services;
    return found.map(({ service, instances, well, tags }) => ({ name: service, instances, healthy: well, tags }));
  }

  /**
   * Returns the healthy instances that have all these tags and metadata.
   * @param {string | null} service `null` searches all services.
   * @param {Filter & { includeUnhealthy?: boolean }} [options]
   * @returns {Promise<Instance[]>}
   */
  async find(service, { includeUnhealthy = false, signal, ...wanted } = {}) {
    const path = service === null ? '/v1/services/instances' : `/v1/services/${segment(service)}/instances`;
    const request = { method: 'GET', path, expects: 'instances' };
    /** @type {Query} */
    const query = [...filter(wanted), ['all', String(includeUnhealthy)]];
    const action = service === null ? 'search the services' : `find service "${service}"`;
    const { document } = await this.#transport.call({ ...request, action, query, cluster: true, signal });
    return document.instances.map(instance);
  }

  /**
   * Registers an instance, and renews it in the background until it is deregistered or the client is closed. It expires
   * `ttlMs` (10 s by default) after the last renewal. With `check`, such as `tcp:8080`, the node probes the instance
   * instead, and it outlives the client. A check and a missing `address` refer to the node's own machine, so such a
   * registration uses only the client's first node.
   * @param {string} service
   * @param {string} id
   * @param {Filter & { port: number, address?: string, ttlMs?: number, check?: string }} definition
   */
  async register(service, id, { port, address, tags = [], meta, check, ttlMs, signal, ...unknown }) {
    rejectUnknown(unknown);
    if (check === undefined) ttlMs ??= DEFAULT_TTL_MS;
    const ttl = ttlMs === undefined ? undefined : `${duration(ttlMs, 'ttlMs')}ms`;
    const body = JSON.stringify({ port, address, tags: several(tags, 'tags'), meta, check, ttl });
    const node = address === undefined || check !== undefined ? this.#transport.firstNode : undefined;
    const request = { ...instanceRequest('PUT', 'register', service, id), body, node };
    let answer = await this.#transport.call({ ...request, signal });
    if (this.#registered.has(request.path)) {
      // Its last renewal may have overwritten the new definition.
      await this.#registered.get(request.path)?.stop();
      answer = await this.#transport.call({ ...request, signal });
    }
    const renewer = new Renewer(this.#transport, request, () => this.#registered.delete(request.path));
    // A concurrent call may have registered the same id.
    void this.#registered.get(request.path)?.stop();
    this.#registered.set(request.path, renewer);
    if (ttlMs !== undefined) renewer.start(ttlMs, answer.sentAt);
    return new Registration(renewer);
  }

  /**
   * Removes an instance, and returns whether it existed.
   * @param {string} service
   * @param {string} id
   * @param {{ signal?: AbortSignal }} [options]
   */
  async deregister(service, id, { signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    const request = instanceRequest('DELETE', 'deregister', service, id);
    await this.#registered.get(request.path)?.stop();
    return (await unlessAbsent(this.#transport.call({ ...request, signal }))) !== undefined;
  }

  /**
   * Yields the matching instances, healthy or not, and then their changes, until `signal` aborts or the client is
   * closed. If the connection is lost, continues on the next node with the differences from what it has yielded.
   * @param {string} [service]
   * @param {Filter} [options]
   * @returns {AsyncGenerator<ServiceChange, void, void>}
   */
  watch(service, { signal, ...wanted } = {}) {
    const query = [...filter(wanted), ...repeated('service', service === undefined ? [] : [service])];
    const request = { method: 'GET', path: '/v1/services/watch', action: 'watch the services', query, signal };
    return follow(this.#transport, new Watch(request));
  }
}

class Watch {
  #isLive = false;
  /**
   * The instances as JSON, which the caller cannot modify.
   * @type {Map<string, string>}
   */
  #known = new Map();
  /** @type {Set<string>} */
  #unconfirmed = new Set();
  probe = quorumProbe('');

  /** @param {Request} request */
  constructor(request) {
    this.request = request;
  }

  begin() {
    // Every connection starts with a full listing.
    this.#unconfirmed = new Set(this.#known.keys());
  }

  /**
   * @param {any} document
   * @returns {ServiceChange[]}
   */
  translate(document) {
    if (document.event === 'live') {
      const changes = [...this.#unconfirmed].flatMap((key) => this.#remove(key));
      if (!this.#isLive) changes.push({ event: 'live' });
      this.#isLive = true;
      return changes;
    }
    const key = `${document.service}/${document.id}`;
    if (document.event === 'deleted') return this.#remove(key);
    const [found, previous] = [instance(document), this.#known.get(key)];
    if (previous === undefined && this.#known.size >= MAX_WATCHED_INSTANCES) {
      throw new QuorateError('refused', `a watch follows at most ${MAX_WATCHED_INSTANCES} instances: add a filter`);
    }
    this.#unconfirmed.delete(key);
    this.#known.set(key, JSON.stringify(found));
    return this.#known.get(key) === previous ? [] : [{ event: this.#isLive ? 'changed' : 'now', instance: found }];
  }

  /**
   * @param {string} key
   * @returns {ServiceChange[]}
   */
  #remove(key) {
    const previous = this.#known.get(key);
    this.#known.delete(key);
    this.#unconfirmed.delete(key);
    return previous === undefined ? [] : [{ event: 'deleted', instance: JSON.parse(previous) }];
  }
}

/**
 * @param {string} method
 * @param {string} verb
 * @param {string} service
 * @param {string} id
 * @returns {Request}
 */
function instanceRequest(method, verb, service, id) {
  const path = `/v1/services/${segment(service)}/instances/${segment(id)}`;
  return { method, path, action: `${verb} instance "${id}" of service "${service}"`, expects: 'done', cluster: true };
}

/** @param {Filter} wanted */
function filter({ tags = [], meta = {} }) {
  const pairs = Object.entries(meta).map(([name, value]) => {
    if (!name.includes('=')) return `${name}=${value}`;
    throw new QuorateError('usage', `cannot filter by the metadata "${name}": its name must not contain \`=\``);
  });
  return [...repeated('tag', tags), ...repeated('meta', pairs)];
}

/**
 * @param {any} document
 * @returns {Instance}
 */
function instance({ service, id, address, port, tags, meta, state, node, app, why }) {
  return { service, id, address, port, tags, meta, state, node, ...(app && { app }), ...(why && { why }) };
}
