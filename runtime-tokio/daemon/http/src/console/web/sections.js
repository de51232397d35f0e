// The console's sections, in the order of the navigation.

import { get, hasStatus, IS_SECONDARY, STORE } from './lib/api.js';
import { poll } from './lib/live.js';
import { appView } from './views/app/index.js';
import { appsView } from './views/apps.js';
import { auditView } from './views/audit.js';
import { backupsView } from './views/backups.js';
import { mirrorsView } from './views/mirrors.js';
import { nodeView } from './views/node.js';
import { nodesView } from './views/nodes.js';
import { overviewView } from './views/overview.js';
import { registryView } from './views/registry.js';
import { rolloutsView } from './views/rollouts.js';
import { secretsView } from './views/secrets.js';
import { serviceView } from './views/service.js';
import { servicesView } from './views/services.js';
import { statusView } from './views/status/index.js';
import { storeView } from './views/store.js';
import { storesView } from './views/stores.js';
import { tokensView } from './views/tokens.js';
import { zonesView } from './views/zones.js';

const FEATURE_POLL_MS = 60_000;

/**
 * @typedef {object} Section
 * @property {import('./parts/icons.js').Icon} id
 * @property {string} label
 * @property {(context: Context) => unknown} view
 * @property {(context: Context) => unknown} [detail] The view of `#/SECTION/NAME`.
 * @property {(context: Context) => unknown} [isUsed] Unused sections are folded away.
 * @property {boolean} [needsOwner]
 */

/** @type {Section[]} */
const OF_NODE = [
  { id: 'overview', label: 'Overview', view: overviewView },
  { id: 'status', label: 'Status', view: statusView },
  { id: 'apps', label: 'Applications', view: appsView, detail: appView, isUsed: hasCluster },
  { id: 'nodes', label: 'Nodes', view: nodesView, detail: nodeView },
  {
    id: 'services',
    label: 'Services',
    view: servicesView,
    detail: serviceView,
    isUsed: () => probe('/v1/services')?.services.length,
  },
  { id: 'registry', label: 'Registry', view: registryView, isUsed: hasCluster },
  { id: 'stores', label: 'Stores', view: storesView, detail: storeView },
  {
    id: 'backups',
    label: 'Backups',
    view: backupsView,
    isUsed: ({ status }) => status.backup?.location || status.backup?.last,
  },
  { id: 'zones', label: 'Zones', view: zonesView, isUsed: hasZones },
  { id: 'rollouts', label: 'Rollouts', view: rolloutsView, isUsed: () => probe('/v1/rollouts') },
  {
    id: 'mirrors',
    label: 'Mirrors',
    view: mirrorsView,
    isUsed: () => probe('/v1/mirrors')?.length || probe('/v1/mirror'),
  },
  { id: 'secrets', label: 'Secrets', view: secretsView, isUsed: hasCluster },
  { id: 'tokens', label: 'Tokens', view: tokensView, needsOwner: true },
  { id: 'audit', label: 'Audit log', view: auditView },
];

/** @type {Section['view']} */
const keysView = (context) => storeView({ ...context, path: [STORE] });

/** @type {Section[]} */
const OF_SECONDARY_STORE = [
  { id: 'status', label: 'Status', view: statusView },
  { id: 'stores', label: 'Keys', view: keysView, detail: keysView },
];

export const SECTIONS = IS_SECONDARY ? OF_SECONDARY_STORE : OF_NODE;

/**
 * Reads a feature's document, which the node refuses if the feature is off.
 * @template {keyof Paths} Path
 * @param {Path} path
 */
function probe(path) {
  const load = async (/** @type {AbortSignal} */ signal) => {
    /** @type {Promise<Content<Paths[Path]['get']>>} */
    const reply = get(path, signal);
    return reply.catch((error) => (hasStatus(error, 404, 409) ? null : Promise.reject(error)));
  };
  const { data, error } = poll(`probe ${path}`, load, FEATURE_POLL_MS);
  if (data === undefined && !error) isProbing = true;
  return data;
}

let isProbing = false;
let hasSettled = false;

/**
 * Returns the sections in use, once that is known. Links that appear later would move under the pointer.
 * @param {Context} context
 */
export function usedSections(context) {
  isProbing = false;
  const used = SECTIONS.filter((it) => !it.isUsed || it.isUsed(context));
  hasSettled ||= !isProbing;
  return hasSettled ? used : undefined;
}

/**
 * The status has no quorum if the registry is an external etcd.
 * @param {Context} context
 */
function hasCluster({ status }) {
  return status.health.quorum || probe('/v1/cluster')?.cluster;
}

let hadZones = false;

/** @param {Context} context */
function hasZones(context) {
  const zones = context.hasLeader && hasCluster(context) && probe('/v1/zones');
  if (zones) hadZones = zones.length > 0;
  return hadZones;
}
