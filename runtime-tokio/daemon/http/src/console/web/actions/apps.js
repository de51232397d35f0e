// Actions on an application.

import { href } from '../lib/address.js';
import { get, hasStatus, send, url } from '../lib/api.js';
import { duration, quorate, utc } from '../lib/format.js';
import { nodeName } from '../lib/status.js';
import { ask } from '../parts/dialog.js';
import { toast } from '../parts/toast.js';

/**
 * Sends a request about an application, and returns `message` with the node's note.
 * @param {string} method
 * @param {string} path
 * @param {string} message
 * @param {object} [document]
 */
export async function perform(method, path, message, document) {
  /** @type {Schemas['AppDone']} */
  const { note } = await send(method, path, document);
  return note ? `${message} Note: ${note}` : message;
}

/** @param {App} app */
export function restart({ name, mode }) {
  ask({
    title: `Restart ${name}?`,
    text: mode === 'singleton' ? 'It is down until it has started again.' : 'Its instances restart one at a time.',
    verb: 'Restart',
    isDestructive: true,
    command: () => quorate('app', 'restart', name),
    run: () => perform('POST', url`/v1/apps/${name}/restart`, `${name} is restarting.`),
  });
}

/**
 * @param {string} name
 * @param {string} service
 */
export function restartService(name, service) {
  ask({
    title: `Restart ${service}?`,
    text: `The other services of ${name} keep running.`,
    verb: 'Restart',
    isDestructive: true,
    command: () => quorate('app', 'restart', name, '--service', service),
    run: () => perform('POST', url`/v1/apps/${name}/restart?service=${service}`, `${service} has restarted.`),
  });
}

/** @param {App} app */
export function stop({ name }) {
  ask({
    title: `Stop ${name}?`,
    text: 'All of its instances stop, and it serves nothing until it is started again. Its data remains.',
    verb: 'Stop',
    isDestructive: true,
    command: () => quorate('app', 'stop', name),
    run: () => perform('POST', url`/v1/apps/${name}/stop`, `${name} is stopping.`),
  });
}

/** @param {App} app */
export function start({ name }) {
  ask({
    title: `Start ${name}?`,
    text: 'The cluster places it and starts its instances.',
    verb: 'Start',
    command: () => quorate('app', 'start', name),
    run: () => perform('POST', url`/v1/apps/${name}/start`, `${name} is starting.`),
  });
}

/**
 * @param {App} app
 * @param {NodeHealth[]} candidates
 */
export async function move({ name }, candidates) {
  // Without the ranking, the node still refuses an ineligible choice.
  const ranked = /** @type {Placement[]} */ (await get(url`/v1/apps/${name}/placement`).catch(() => []));
  const isBarred = (/** @type {string} */ node) =>
    ranked.some((it) => it.node === node && it.reasons.some(({ bars }) => bars));
  const targets = candidates.filter((it) => !isBarred(it.node));
  if (targets.length === 0) {
    location.hash = href(['apps', name, 'placement']);
    toast('bad', `No other node is eligible to run ${name}.`);
    return;
  }
  ask({
    title: `Move ${name}`,
    text: 'It stops where it runs and starts on the chosen node. It is down in between.',
    verb: 'Move',
    fields: [{ name: 'node', label: 'To the node', options: targets.map((it) => [it.node, nodeName(it.node)]) }],
    command: ({ node }) => quorate('app', 'move', name, nodeName(node)),
    run: ({ node }) => perform('POST', url`/v1/apps/${name}/move?node=${node}`, `${name} is moving.`),
  });
}

/** @param {string} name */
export function remove(name) {
  ask({
    title: `Remove ${name}?`,
    text: 'It stops, and its definition is deleted. Its data remains on the nodes.',
    verb: 'Remove',
    isDestructive: true,
    command: () => quorate('app', 'remove', name),
    run: async () => {
      const message = await perform('DELETE', url`/v1/apps/${name}`, `${name} was removed.`);
      location.hash = href(['apps']);
      return message;
    },
  });
}

/** @param {string} name */
export function snapshot(name) {
  ask({
    title: `Take a snapshot of ${name}?`,
    text: 'Its definition, databases and files are copied to its snapshot location. It keeps running.',
    verb: 'Take snapshot',
    command: () => quorate('app', 'snapshot', 'create', name),
    run: async () => {
      /** @type {Schemas['CreatedDoc']} */
      const { notes = [] } = await send('POST', url`/v1/apps/${name}/snapshots`);
      return ['The snapshot was taken.', ...notes].join(' ');
    },
  });
}

/**
 * Asks the node for its last restore point up to a time, and offers to restore that.
 * @param {string} name
 * @param {string | undefined} database One of several databases. All of the data goes back without it.
 * @param {number} atMs
 */
export async function restore(name, database, atMs) {
  const path = url`/v1/apps/${name}/restore`;
  /** @type {Promise<never>} Without `yes`, the node always refuses. */
  const refusal = send('POST', path, { at_ms: atMs, database });
  /** @type {RestorePreview} */
  const point = await refusal.catch((error) => {
    if (hasStatus(error, 409) && error.problem.preview) return error.problem.preview;
    throw error;
  });
  const [subject, fate] = describeData(point.database);
  ask({
    title: `Restore ${name}?`,
    text: `${subject} returns to its state at ${utc(point.at_ms)} UTC, ${duration(point.ago_ms)} ago. All later commits are undone on every replica, and the program restarts unless it is stopped. ${fate}.`,
    verb: 'Restore',
    isDestructive: true,
    command: () => quorate('app', 'restore', name, '--at', utc(atMs), ...(database ? ['--database', database] : [])),
    run: () => perform('POST', `${path}?yes=true`, `${name} was restored.`, { at_ms: atMs, database }),
  });
}

/**
 * Returns what a restore replaces, and what becomes of its current state.
 * @param {string} parts The node's names for them.
 */
function describeData(parts) {
  if (parts === 'volume-image') return ['The data in its volumes', 'The current state stays in the history'];
  if (parts === 'file-archive') return ['The data in its directories', 'The current state stays in the history'];
  if (parts.includes(' and ')) return ['All of its data', 'The current databases are quarantined'];
  return [`The database ${parts}`, 'The current database is quarantined'];
}

export function rebalance() {
  ask({
    title: 'Rebalance the applications?',
    text: 'Singletons move to nodes with less load, one at a time. Each is down while it moves.',
    verb: 'Rebalance',
    isDestructive: true,
    command: () => quorate('app', 'rebalance'),
    run: async () => {
      /** @type {Reply<'rebalance'>} */
      const { moves } = await send('POST', '/v1/rebalance');
      return `Applications moved: ${moves.length}.`;
    },
  });
}
