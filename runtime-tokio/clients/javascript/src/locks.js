// Leases, locks and leader election.

import { IN_DOUBT, QuorateError, isAbsent, isTransient, ours, unlessAbsent } from './errors.js';
import { Backoff, after, now, sleep } from './timing.js';
import { duration, hexQuery, pack, rejectUnknown, shown, unpack } from './wire.js';

/** @import { Fence } from './registry.js' */
/** @import { Request, Transport } from './transport.js' */
/** @import { Bytes } from './wire.js' */

/** @typedef {{ name: string, token: number, value: Bytes, node: string, lease: number }} Holder The holder of a lock,
 * or the leader of an election. `node` granted its lease. */
/**
 * @typedef {object} LockOptions
 * @property {number} [ttlMs] The time after which the cluster releases the lock if it is not renewed: 10 s by default.
 * @property {number} [waitMs] The time after which to throw `timed_out` if there is another holder. Default: no limit.
 * @property {Bytes} [value] Is shown to those who ask for the holder.
 * @property {number} [priority] A higher one (up to 255) moves up the queue, but never preempts a holder.
 * @property {AbortSignal} [signal] Cancels the wait. It has no effect once the lock is held.
 */

export const DEFAULT_TTL_MS = 10_000;
export const RENEWALS_PER_TTL = 3;
/** If a renewal is not answered within this fraction of the TTL, the next node is asked. */
export const ATTEMPTS_PER_TTL = 4;
/** Time allowed for the requests that release a lock, and for those that acquire it beyond `waitMs`. */
export const GRACE_MS = 5_000;
/** The part of the TTL for which a holder relies on a renewal, counted from when it was sent. The rest allows for clock
 * rates that differ by 5 %. */
const SAFE_FRACTION = 0.9;
/** Longest wait of one request for a lock. The next request keeps the place in the queue. */
const CAMPAIGN_ROUND_MS = 5_000;
const GONE = 'the lease has expired or was revoked';

/** Renews a lease, and decides for how long it can be relied on. */
export class Keeper {
  #ended = new AbortController();
  #cleanup = () => this.revoke();
  #stopTimer = () => {};
  #transport;
  #ttlMs;
  #renewedAt;
  /** @type {Fence | undefined} */
  fence;
  /** @type {QuorateError | undefined} */
  loss;

  /**
   * @param {Transport} transport
   * @param {number} id
   * @param {number} ttlMs
   * @param {number} grantedAt
   */
  constructor(transport, id, ttlMs, grantedAt) {
    this.id = id;
    this.#transport = transport;
    this.#ttlMs = ttlMs;
    this.#renewedAt = grantedAt;
    transport.cleanups.add(this.#cleanup);
    this.#watchDeadline();
    this.#keepAlive().catch((error) => this.lose(`its renewals failed: ${error}`));
  }

  get signal() {
    return this.#ended.signal;
  }

  /** Reads the clock, because the timer is late after the event loop was blocked. */
  isAlive() {
    if (now() >= this.#deadline) this.lose('it was not renewed in time');
    return !this.signal.aborted;
  }

  check() {
    if (!this.isAlive()) throw this.signal.reason;
  }

  /** @param {string} reason */
  lose(reason) {
    if (this.signal.aborted) return;
    this.loss = this.#error(reason);
    this.#end(this.loss);
  }

  async revoke() {
    if (this.isAlive()) this.#end(this.#error('it was released'));
    const request = this.#request('DELETE', 'revoke', 'revision', now() + GRACE_MS);
    try {
      await this.#transport.call({ ...request, cleanup: true, timeoutMs: GRACE_MS / 2 });
      return true;
    } catch (error) {
      return isAbsent(ours(error));
    }
  }

  get #deadline() {
    return this.#renewedAt + SAFE_FRACTION * this.#ttlMs;
  }

  get #subject() {
    return this.fence ? `lock ${shown(this.fence.name)}` : `lease ${this.id}`;
  }

  /** @param {string} reason */
  #error(reason) {
    return new QuorateError('lost', `${this.#subject} is no longer held: ${reason}. Stop the work that depends on it`);
  }

  /** @param {QuorateError} reason */
  #end(reason) {
    this.#stopTimer();
    this.#transport.cleanups.delete(this.#cleanup);
    this.#ended.abort(reason);
  }

  /** Separate from the renewals, so that a pending request cannot delay the signal. */
  #watchDeadline() {
    if (this.isAlive()) this.#stopTimer = after(this.#deadline - now(), () => this.#watchDeadline());
  }

  /**
   * @param {string} method
   * @param {string} verb
   * @param {string} expects
   * @param {number} deadline
   * @returns {Request}
   */
  #request(method, verb, expects, deadline) {
    const [path, action] = [`/v1/registry/leases/${this.id}`, `${verb} ${this.#subject}`];
    return { method, path, action, expects, deadline, cluster: true, idempotent: true };
  }

  async #keepAlive() {
    const [transport, intervalMs] = [this.#transport, this.#ttlMs / RENEWALS_PER_TTL];
    const [nodes, backoff] = [[...transport.nodes], new Backoff(intervalMs / RENEWALS_PER_TTL)];
    for (let due = this.#renewedAt + intervalMs; ;) {
      await sleep(due - now(), this.signal);
      if (!this.isAlive()) return;
      const [before, attempt] = [this.#renewedAt, new AbortController()];
      // A slow attempt is not abandoned when the next one starts, since its answer still counts.
      this.#renew(nodes[0]).then(
        () => attempt.abort(null),
        (error) => attempt.abort(error),
      );
      await sleep(Math.min(this.#ttlMs / ATTEMPTS_PER_TTL, transport.timeoutMs), attempt.signal, this.signal);
      if (!this.isAlive()) return;
      if (this.#renewedAt > before) {
        due = this.#renewedAt + intervalMs;
        backoff.reset();
      } else {
        const failure = attempt.signal.reason;
        nodes.push(...nodes.splice(0, 1));
        due = now() + (failure ? transport.retrying(ours(failure), backoff) : 0);
      }
    }
  }

  /** @param {string} node */
  async #renew(node) {
    const { signal, fence } = this;
    const request = this.#request('POST', 'renew', 'ttl_ms', this.#deadline);
    const answer = await unlessAbsent(this.#transport.call({ ...request, node, signal }));
    if (!answer) return this.lose(GONE);
    // The cluster takes the lock one TTL after that request, whatever the renewals.
    if (answer.document.stepping_down?.length > 0) this.lose('its holder was asked to step down');
    if (!this.isAlive()) return;
    this.#renewedAt = Math.max(this.#renewedAt, answer.sentAt);
    if (!fence) return;
    // A lock can be released by its token while the lease lives on, and renewals do not report that.
    const current = await getHolder(this.#transport, fence.name, { node, signal }).catch(() => fence);
    if (current?.token !== fence.token && this.isAlive()) this.lose('another client released it');
  }
}

/** A lease that is renewed in the background, from `Client.lease`. When it ends, the cluster deletes its keys. */
export class Lease {
  #keeper;

  /** @param {Keeper} keeper */
  constructor(keeper) {
    this.#keeper = keeper;
    /** @readonly The id to pass as `lease` to a write. */
    this.id = keeper.id;
    /** @readonly Aborts when the lease is lost or revoked. */
    this.signal = keeper.signal;
  }

  /** Whether the lease can be relied on, by this machine's monotonic clock. Once false, it stays false. */
  get alive() {
    return this.#keeper.isAlive();
  }

  /** Throws `lost` unless the lease is alive. */
  check() {
    this.#keeper.check();
  }

  /** Ends the lease. Resolves to false if no node confirmed that, in which case it expires after its TTL. */
  revoke() {
    return this.#keeper.revoke();
  }
}

/** A lock or leadership that was acquired, from `Client.lock` or `Client.campaign`. */
export class Lock {
  #keeper;

  /**
   * @param {Keeper} keeper
   * @param {Fence} fence
   */
  constructor(keeper, { name, token }) {
    this.#keeper = keeper;
    /** @readonly */
    this.name = name;
    /** @readonly The fencing token, greater than that of any previous holder. */
    this.token = token;
    /** @readonly The id of the lock's lease. Keys written with it are deleted when the lock is released. */
    this.lease = keeper.id;
    /** @readonly Aborts when the lock is lost or released. */
    this.signal = keeper.signal;
  }

  /** Whether the lock can be relied on, by this machine's monotonic clock. Once false, it stays false. */
  get held() {
    return this.#keeper.isAlive();
  }

  /** Whether the lock ended before it was released. */
  get wasLost() {
    return !this.held && this.#keeper.loss !== undefined;
  }

  /** Throws `lost` unless the lock is held. */
  check() {
    this.#keeper.check();
  }

  /** Releases the lock. Resolves to false if no node confirmed that, in which case it expires after its TTL. */
  release() {
    return this.#keeper.revoke();
  }
}

/**
 * Obtains a lease and starts renewing it.
 * @param {Transport} transport
 * @param {number} ttlMs
 * @param {Pick<Request, 'signal' | 'deadline' | 'timeoutMs'>} limits
 */
export async function grant(transport, ttlMs, limits) {
  const body = JSON.stringify({ ttl_ms: duration(ttlMs, 'ttlMs') });
  const request = { method: 'POST', path: '/v1/registry/leases', action: 'grant a lease', expects: 'lease' };
  const { document, sentAt } = await transport.call({ ...request, body, cluster: true, ...limits });
  return new Keeper(transport, document.lease, document.ttl_ms, sentAt);
}

/**
 * Waits for a lock through failures of nodes, and leaves the queue if it gives up.
 * @param {Transport} transport
 * @param {string} name
 * @param {LockOptions} options
 */
export async function acquire(
  transport,
  name,
  { ttlMs = DEFAULT_TTL_MS, waitMs = Infinity, value = '', priority, signal, ...unknown },
) {
  rejectUnknown(unknown);
  if (typeof name !== 'string') throw new TypeError("a lock's name must be a string");
  if (!(waitMs >= 0)) throw new RangeError(`\`waitMs\` must be a number of milliseconds, not ${waitMs}`);
  const [until, backoff, packed] = [now() + waitMs, new Backoff(), pack(value)];
  const [deadline, attemptMs] = [until + GRACE_MS, Math.min(transport.timeoutMs, GRACE_MS / 2)];
  /** @type {Keeper | undefined} */
  let keeper;
  try {
    for (;;) {
      try {
        if (keeper && !keeper.isAlive()) {
          await keeper.revoke();
          keeper = undefined;
        }
        // If the answer to a grant is lost, that lease holds nothing and expires.
        keeper ??= await grant(transport, ttlMs, {
          signal,
          deadline,
          timeoutMs: waitMs < Infinity ? attemptMs : undefined,
        });
        const roundMs = Math.ceil(Math.min(Math.max(until - now(), 0), CAMPAIGN_ROUND_MS));
        const body = JSON.stringify({ lease: keeper.id, priority, value: packed, wait_ms: roundMs });
        const request = { ...lockRequest('POST', 'acquire', name, 'token'), body, idempotent: true, signal, deadline };
        const { document } = await transport.call({ ...request, timeoutMs: roundMs + attemptMs });
        keeper.check();
        keeper.fence = { name, token: document.token };
        return new Lock(keeper, keeper.fence);
      } catch (thrown) {
        signal?.throwIfAborted();
        const error = ours(thrown);
        if (error.code === 'timed_out') {
          if (now() < until) continue;
          const message = `lock ${shown(name)} still has another holder after ${waitMs} ms: try again later`;
          throw new QuorateError('timed_out', message, error.status);
        }
        if (keeper && isAbsent(error)) keeper.lose(GONE);
        else if (error.code !== 'lost' && !isTransient(error)) throw error;
        const pauseMs = transport.retrying(error, backoff);
        if (now() + pauseMs >= deadline) {
          const reason = error.message.replace(IN_DOUBT, '');
          const message = `lock ${shown(name)} was not acquired in time: ${reason}; check \`quorate cluster status\``;
          throw new QuorateError(isTransient(error) ? 'unreachable' : error.code, message, error.status);
        }
        await sleep(pauseMs, signal, transport.closed);
      }
    }
  } catch (error) {
    await keeper?.revoke();
    throw error;
  }
}

/**
 * Returns the holder of a lock, by a linearizable read.
 * @param {Transport} transport
 * @param {string} name
 * @param {Pick<Request, 'signal' | 'node'>} limits
 * @returns {Promise<Holder | undefined>}
 */
export async function getHolder(transport, name, limits) {
  const request = lockRequest('GET', 'find the holder of', name, 'waiting');
  const found = (await unlessAbsent(transport.call({ ...request, ...limits })))?.document.holder;
  return found
    ? { name, token: found.token, value: unpack(found.value), node: found.node, lease: found.lease }
    : undefined;
}

/**
 * Polls the holder of a lock, and yields it whenever it differs.
 * @param {Transport} transport
 * @param {string} name
 * @param {number} intervalMs
 * @param {AbortSignal | undefined} signal
 * @returns {AsyncGenerator<Holder | undefined, void, void>}
 */
export async function* observe(transport, name, intervalMs, signal) {
  const backoff = new Backoff();
  const hasEnded = () => signal?.aborted || transport.closed.aborted;
  /** @type {number | null | undefined} */
  let seen = null;
  while (!hasEnded()) {
    let pauseMs = intervalMs;
    try {
      const holder = await getHolder(transport, name, { signal });
      backoff.reset();
      if (holder?.token !== seen) yield holder;
      seen = holder?.token;
    } catch (thrown) {
      if (hasEnded()) return;
      const error = ours(thrown);
      if (!isTransient(error)) throw error;
      pauseMs = transport.retrying(error, backoff);
    }
    await sleep(pauseMs, signal, transport.closed);
  }
}

/**
 * @param {string} method
 * @param {string} verb
 * @param {string} name
 * @param {string} expects
 * @returns {Request}
 */
function lockRequest(method, verb, name, expects) {
  const action = `${verb} lock ${shown(name)}`;
  return { method, path: '/v1/registry/name', action, query: hexQuery({ name }), expects, cluster: true };
}
