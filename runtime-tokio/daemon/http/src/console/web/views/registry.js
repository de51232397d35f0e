// The registry: the cluster's linearizable keys, and its locks.

import { createCluster } from '../actions/nodes.js';
import { href } from '../lib/address.js';
import { counted, number, operands, option, quorate, size } from '../lib/format.js';
import { watch } from '../lib/live.js';
import { button, empty, heading, loaded, needsLeader, notice, tabs, tiles } from '../parts/layout.js';
import { NONE, sentence } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { hexParameter, keyBrowser } from './keys/browser.js';
import { lockLookup } from './keys/lock.js';
import { registryKey } from './keys/registry-key.js';

/** @type {import('../actions/keys.js').KeySpace} */
const REGISTRY = {
  address: ['registry'],
  path: '/v1/registry',
  guarantee: 'The value is saved only if nobody has changed the key since you opened it.',
  command: (verb, words, version) => {
    const lease = verb === 'put' ? option('--lease', String(version?.lease ?? '')) : [];
    return quorate('reg', verb, '--prev-revision', version?.tag ?? 0, ...lease, ...operands(words));
  },
};

/** @type {import('../parts/table.js').Column<RegistryKey>[]} */
const COLUMNS = [
  ['Version', (it) => number(it.version)],
  ['Revision', (it) => String(it.mod_revision)],
  ['Lease', (it) => it.lease ?? NONE],
];

/** @param {Context} context */
export function registryView(context) {
  /** @type {import('../lib/live.js').Live<Cluster>} */
  const live = watch('/v1/cluster');
  const isAbsent = live.data && !live.data.cluster;
  return html`${heading({
    title: 'Registry',
    summary: html`Strongly consistent keys and locks: a write needs a quorum. For data that any node can write alone, see
      <a href=${href(['stores'])}>stores</a>.`,
    actions: isAbsent && context.session.owner && button('Create cluster', createCluster, 'primary'),
  })}
  ${isAbsent ? empty('The registry needs a cluster, and this node is in none.') : loaded(live, (it) => contents(it, context))}`;
}

/**
 * @param {Cluster} cluster
 * @param {Context} context
 */
function contents(cluster, context) {
  const { session, query, hasLeader } = context;
  if (context.status.health.problems.some((it) => it.check === 'replay')) {
    return needsLeader('The keys are on the disk, but after a restart the node needs a leader to show them.');
  }
  const key = hexParameter(query, 'key');
  const mayWrite = session.writes && hasLeader;
  const warning = hasLeader
    ? nothing
    : needsLeader("This is the node's own replica, which may be outdated and cannot be changed.");
  if (key) return [warning, registryKey(REGISTRY, key, mayWrite, cluster.feature_level)];
  const { usage } = cluster;
  const showsLocks = query.has('locks');
  return html`${warning}
    ${tiles([
      { label: 'Keys', value: number(cluster.keys), note: "With Quorate's own" },
      {
        label: 'Size',
        value: size(cluster.bytes),
        note: usage && `of ${size(usage.quota_bytes)}, and ${size(usage.history_bytes)} of history`,
      },
      { label: 'Revision', value: number(cluster.revision), note: `History from ${number(cluster.oldest_revision)}` },
      { label: 'Leases', value: number(cluster.leases), note: `Locks and elections: ${number(cluster.names)}` },
    ])}
    ${etcd(cluster)}
    ${tabs('Registry', [
      { label: 'Keys', link: href(['registry']), isCurrent: !showsLocks },
      { label: 'Locks', link: href(['registry'], { locks: 'yes' }), isCurrent: showsLocks },
    ])}
    ${showsLocks ? lockLookup(context) : keyBrowser(REGISTRY, { query, mayWrite, options: 'read=local&keys_only=true&' }, COLUMNS)}`;
}

/** @param {Cluster} cluster */
function etcd({ external, etcd: it }) {
  const users = typeof it?.users === 'number' ? `, ${counted(it.users, 'user')}` : '';
  return [
    external ? html`<p>The registry is in etcd, at <code>${external.url}</code>.</p>` : nothing,
    it
      ? html`<p>etcd clients connect to <code>${it.url}</code>: ${counted(it.connections, 'connection')}${users}, watches: ${number(it.watches)}.</p>`
      : nothing,
    it?.problem ? notice('warn', sentence(it.problem)) : nothing,
  ];
}
