// The entry point to stores, the registry, locks, services and events.

import { Events } from './events.js';
import { DEFAULT_TTL_MS, Lease, acquire, getHolder, grant, observe } from './locks.js';
import { Registry } from './registry.js';
import { Services } from './services.js';
import { Store } from './store.js';
import { Transport } from './transport.js';
import { duration, rejectUnknown } from './wire.js';

/** @import { Lock, LockOptions } from './locks.js' */
/** @import { ClientOptions } from './transport.js' */
/** @import { Bytes } from './wire.js' */

/** Default size of the largest value that `get`, `list` and `watch` load into memory. */
const DEFAULT_MAX_VALUE_BYTES = 256 * 2 ** 20;

/** A client of a set of nodes. A call that is aborted throws its signal's reason, and its outcome is unknown. */
export class Client {
  #transport;

  /**
   * @param {readonly string[]} [nodes] Node URLs, which may have a path. Without any, the client uses `QUORATE_URL` and
   *   `QUORATE_ACCESS_TOKEN`, or else `http://127.0.0.1:4480`. In a browser they default to the page's origin.
   * @param {ClientOptions} [options]
   */
  constructor(nodes = [], options = {}) {
    const { QUORATE_URL: url, QUORATE_ACCESS_TOKEN: token } = Reflect.get(globalThis, 'process')?.env ?? {};
    // The environment's token is meant only for the environment's node.
    if (nodes.length === 0 && url) [nodes, options] = [[url], { ...options, token: options.token ?? token }];
    this.#transport = new Transport(nodes, options);
    /** @readonly */
    this.registry = new Registry(this.#transport);
    /** @readonly */
    this.services = new Services(this.#transport);
    /** @readonly */
    this.events = new Events(this.#transport);
  }

  /** Returns a store. Its `get`, `list` and `watch` refuse to load a blob larger than `maxValueBytes`. */
  store(name = 'main', { maxValueBytes = DEFAULT_MAX_VALUE_BYTES } = {}) {
    return new Store(this.#transport, { name, maxValueBytes });
  }

  /**
   * Grants a lease, and renews it in the background.
   * @param {{ ttlMs?: number, signal?: AbortSignal }} [options]
   */
  async lease({ ttlMs = DEFAULT_TTL_MS, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    return new Lease(await grant(this.#transport, ttlMs, { signal }));
  }

  /**
   * Acquires a lock, and renews it in the background until it is released. Locks are not reentrant.
   * @param {string} name
   * @param {LockOptions} [options]
   */
  lock(name, options = {}) {
    return acquire(this.#transport, name, options);
  }

  /**
   * Runs `work` under a lock, and releases it. Throws `lost` if the lock was lost before `work` returned.
   * @template T
   * @param {string} name
   * @param {(lock: Lock) => T | Promise<T>} work
   * @param {LockOptions} [options]
   * @returns {Promise<T>}
   */
  async withLock(name, work, options) {
    const lock = await this.lock(name, options);
    try {
      const result = await work(lock);
      if (lock.wasLost) throw lock.signal.reason;
      return result;
    } finally {
      await lock.release();
    }
  }

  /**
   * Waits to become the leader of an election, which is a lock whose `value` identifies the leader.
   * @param {string} name
   * @param {Bytes} value
   * @param {Omit<LockOptions, 'value'>} [options]
   */
  campaign(name, value, options) {
    return this.lock(name, { ...options, value });
  }

  /**
   * Returns the holder of a lock or the leader of an election, or undefined if there is none.
   * @param {string} name
   * @param {{ signal?: AbortSignal }} [options]
   */
  async holder(name, { signal } = {}) {
    return getHolder(this.#transport, name, { signal });
  }

  /**
   * Yields `holder(name)` now and whenever it changes. Polls every `intervalMs`, so it can skip a holder.
   * @param {string} name
   * @param {{ intervalMs?: number, signal?: AbortSignal }} [options]
   */
  observe(name, { intervalMs = 1_000, signal } = {}) {
    return observe(this.#transport, name, duration(intervalMs, 'intervalMs'), signal);
  }

  /** Releases the client's locks, leases and renewed registrations, and ends its watches. */
  close() {
    return this.#transport.close();
  }
}
