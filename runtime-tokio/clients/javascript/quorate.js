/**
 * A client for Quorate, for Node.js 26 and browsers: stores, the registry, locks and leader election, services and
 * events.
 *
 *     const client = new Client(['http://10.0.0.1:4480', 'http://10.0.0.2:4480'], { token });
 *     await client.store().put('colour', 'green');
 *     await client.withLock('backup', (lock) => client.registry.put('backup/state', 'done', { fence: lock }));
 *
 * The client fails over between nodes, but never repeats a write whose outcome is unknown. Keys and values are strings,
 * or byte arrays if they are not UTF-8. Numbers are exact up to 9007199254740991.
 */

export { Client } from './src/client.js';
export { QuorateError } from './src/errors.js';
export { Events } from './src/events.js';
export { Lease, Lock } from './src/locks.js';
export { verifyProof } from './src/proofs.js';
export { Registry } from './src/registry.js';
export { Registration, Services } from './src/services.js';
export { LongValue, Store, partition } from './src/store.js';

/** @typedef {import('./src/wire.js').Bytes} Bytes */
/** @typedef {import('./src/transport.js').ClientOptions} ClientOptions */
/** @typedef {import('./src/store.js').Value} Value */
/** @typedef {import('./src/store.js').Item} Item */
/** @typedef {import('./src/store.js').Change} Change */
/** @typedef {import('./src/store.js').Owner} Owner */
/** @typedef {import('./src/proofs.js').ProofQuery} ProofQuery */
/** @typedef {import('./src/proofs.js').Trust} Trust */
/** @typedef {import('./src/proofs.js').ProvenItem} ProvenItem */
/** @typedef {import('./src/proofs.js').Verified} Verified */
/** @typedef {import('./src/registry.js').Entry} Entry */
/** @typedef {import('./src/registry.js').RegistryChange} RegistryChange */
/** @typedef {import('./src/registry.js').Fence} Fence */
/** @typedef {import('./src/registry.js').Compare} Compare */
/** @typedef {import('./src/registry.js').Operation} Operation */
/** @typedef {import('./src/registry.js').TxnResult} TxnResult */
/** @typedef {import('./src/locks.js').Holder} Holder */
/** @typedef {import('./src/locks.js').LockOptions} LockOptions */
/** @typedef {import('./src/services.js').Service} Service */
/** @typedef {import('./src/services.js').Instance} Instance */
/** @typedef {import('./src/services.js').ServiceChange} ServiceChange */
/** @typedef {import('./src/events.js').Event} Event */
