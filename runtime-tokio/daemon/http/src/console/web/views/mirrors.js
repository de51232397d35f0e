// The mirrors that keep this node's store, and the stores that it keeps for others.

import { send } from '../lib/api.js';
import { counted, duration, number, quorate, short, size } from '../lib/format.js';
import { SLOW_POLL_MS, watch } from '../lib/live.js';
import { nodeName } from '../lib/status.js';
import { ask } from '../parts/dialog.js';
import { button, empty, heading, loaded, notice, panel } from '../parts/layout.js';
import { pagedTable, table } from '../parts/table.js';
import { badge, joined, NONE, sentence, time } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** @param {Context} context */
export function mirrorsView({ session }) {
  /** @type {import('../lib/live.js').Live<Mirror[]>} */
  const used = watch('/v1/mirrors');
  /** @type {import('../lib/live.js').Live<MirrorHost>} */
  const { data: host } = watch('/v1/mirror', SLOW_POLL_MS);
  const actions = Boolean(used.data?.length) && [button('Audit', audit), button('Renew leases', renew)];
  return html`${heading({
    title: 'Mirrors',
    summary: 'A mirror keeps a store available while its members are offline.',
    actions: session.owner && actions,
  })}
  ${panel('Mirrors of this store', loaded(used, mirrors))} ${host?.mirror ? hosted(host.mirror, host.stores) : nothing}`;
}

/** @param {Mirror[]} all */
function mirrors(all) {
  if (all.length === 0) return empty('This node uses no mirror.', 'quorate mirror use ID@HOST:PORT');
  const state = (/** @type {Mirror} */ it) => {
    const problem = it.lost ?? it.refusal;
    if (problem) return html`${badge('failing')} <small>${sentence(problem)}</small>`;
    return badge(it.linked ? 'connected' : 'disconnected');
  };
  return table(all, [
    ['Mirror', (it) => nodeName(it.mirror)],
    ['State', state],
    ['Entries', (it) => (it.entries === null ? NONE : number(it.entries))],
    ['Size', (it) => (it.bytes === null ? NONE : size(it.bytes))],
    ['Lease expires', (it) => (it.said_ms && it.lease_ms ? time(it.said_ms + it.lease_ms) : NONE)],
    ['Last audit', (it) => it.audit ?? NONE],
    all.some((it) => it.stores || it.blobs?.listed) && ['Stores', mirroredStores],
  ]);
}

/** @param {Mirror} mirror */
function mirroredStores({ blobs, stores = [] }) {
  const line = (/** @type {MirroredStore} */ { name, entries, problem, blobs: its }) => {
    const parts = [
      entries !== null && `entries: ${number(entries)}`,
      its?.listed && `${number(its.stored)} of ${counted(its.listed, 'blob')}, ${size(its.bytes)}`,
      its?.full && 'the quota is too small for the other blobs',
      problem,
    ];
    return html`<p>${name} <small>${sentence(parts.filter(Boolean).join('; '))}</small></p>`;
  };
  const main = blobs?.listed ? [{ name: 'main', entries: null, problem: null, blobs }] : [];
  return [...main, ...stores].map(line);
}

/** @param {Bucket} bucket */
function bucketState({ location, error, behind, damaged }) {
  const pending = behind > 0 ? `${counted(behind, 'upload')} pending` : 'up to date';
  const state = error ? `failing, so new data is only on this disk: ${error}` : pending;
  const remedy = 'have each owner connect and run `quorate mirror audit`, and then restart this mirror';
  const damage = damaged > 0 ? `; ${counted(damaged, 'damaged object')} found since the start: ${remedy}` : '';
  return notice(
    error || damaged > 0 ? 'bad' : 'idle',
    html`Bucket <code>${location}</code>: ${sentence(state + damage)}`,
  );
}

/**
 * @param {NonNullable<MirrorHost['mirror']>} mirror
 * @param {MirrorHost['stores']} stores
 */
function hosted(mirror, stores) {
  const lease = (/** @type {MirrorHost['stores'][number]['leases'][number]} */ { owner, left_ms }) =>
    `${nodeName(owner)} ${left_ms === null ? '(expired)' : `for ${duration(left_ms)}`}`;
  return html`<h2>Kept for others: ${size(mirror.held_bytes)} of ${size(mirror.quota_bytes)}, for ${counted(mirror.owners, 'owner')}</h2>
    ${mirror.bucket ? bucketState(mirror.bucket) : nothing}
    ${pagedTable({
      label: 'Filter by store or owner',
      rows: stores,
      text: (it) => [it.store, ...it.leases.map(({ owner }) => `${owner} ${nodeName(owner)}`)].join(' '),
      columns: [
        ['Store', (it) => html`<code>${short(it.store)}</code>`],
        ['Size', (it) => size(it.bytes)],
        ['Leases', (it) => joined(it.leases, lease)],
      ],
    })}`;
}

function audit() {
  ask({
    title: 'Audit the mirrors?',
    text: 'Each mirror must prove that it still has the store.',
    verb: 'Audit',
    command: () => quorate('mirror', 'audit'),
    run: () => send('POST', '/v1/mirrors/audit', {}).then(() => 'The audit has ended. The table has its results.'),
  });
}

function renew() {
  ask({
    title: 'Renew the leases?',
    text: "Each mirror extends this store's lease.",
    verb: 'Renew',
    command: () => quorate('mirror', 'renew'),
    run: () => send('POST', '/v1/mirrors/renew', {}).then(() => 'The renewal has ended. The table has the leases.'),
  });
}
