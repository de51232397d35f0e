// The status view's stores, conflicts and locks.

import { href } from '../../lib/address.js';
import { IS_SECONDARY, ROOT, STORE } from '../../lib/api.js';
import { toHex } from '../../lib/bytes.js';
import { counted, number, short, size } from '../../lib/format.js';
import { nodeName } from '../../lib/status.js';
import { empty, notice, panel } from '../../parts/layout.js';
import { excerpt, footnote } from '../../parts/table.js';
import { badge, NONE, nodeLink, valueText } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';
import { MAX_CELL_CHARS } from '../keys/value.js';

/** @param {StatusReport} report */
export function conflicts({ conflicts }) {
  const readable = Object.entries(conflicts).filter(([, it]) => it.keys);
  const rows = readable.flatMap(([store, { keys }]) => (keys ?? []).map((key) => ({ store, key })));
  if (rows.length === 0) return nothing;
  const more = readable.reduce((sum, [, it]) => sum + it.count, 0) - rows.length;
  const link = (/** @type {(typeof rows)[number]} */ { store, key }) =>
    html`<a class="key" href=${href(['stores', store], { key_hex: toHex(key) })}><bdi>${valueText(key, MAX_CELL_CHARS)}</bdi></a>`;
  return panel('Conflicts', [
    notice(
      'warn',
      'These keys were written concurrently on different nodes. No value is lost: open a key to choose one.',
    ),
    excerpt({
      rows,
      text: ({ store, key }) => `${store} ${valueText(key, MAX_CELL_CHARS)}`,
      columns: [
        ['Key', link],
        ['Store', (it) => it.store],
      ],
    }),
    more > 0 ? footnote(`${number(more)} more will be listed once these are resolved.`) : nothing,
  ]);
}

/**
 * @param {StatusReport} report
 * @param {Context} context
 */
export function stores({ conflicts }, { session, status }) {
  const { store, entries, orphans, gaps, sealing, mounts = [], proof_tree: tree } = status;
  const rows = [{ name: STORE, entries }, ...status.stores.filter((it) => it.name !== STORE)];
  // Other users sign in to a secondary store's own console, with a token of that store.
  const link = (/** @type {string} */ name) =>
    name === STORE || session.owner ? href(['stores', name]) : `${ROOT}/stores/${name}`;
  const waiting = `${number(orphans.waiting)}${gaps > 0 ? `, for ${counted(gaps, 'gap')}` : ''}`;
  const unreadable = sealing?.sealed ? ` Entries that this node cannot decrypt: ${number(sealing.sealed)}.` : '';
  const root =
    tree &&
    html`Merkle root <code>${short(tree.root)}</code>: ${counted(tree.keys, 'key')}, ${size(tree.memory_bytes)},
      ${counted(tree.published, 'published signature')}.${tree.current ? '' : ' The store has changed since.'}`;
  const list = excerpt({
    rows,
    text: (it) => it.name,
    columns: [
      ['Store', (it) => html`<a href=${link(it.name)}>${it.name}</a>`],
      ['Entries', (it) => (it.entries === null ? 'not open on this node yet' : number(it.entries))],
      ['Conflicts', (it) => (conflicts[it.name] ? number(conflicts[it.name].count) : NONE)],
      ['Entries waiting', (it) => (it.name === STORE ? waiting : NONE)],
    ],
  });
  return panel('Stores', [
    list,
    footnote([
      store ? html`The id of ${STORE} is <code>${short(store)}</code>. ` : `This node has not received ${STORE} yet. `,
      sealing ? `It is encrypted.${unreadable} ` : nothing,
      mounts.map((it) => html`It is mounted on <code>${it}</code>. `),
      root ?? nothing,
    ]),
  ]);
}

/**
 * @param {StatusReport} report
 * @param {Context} context
 */
export function locks({ locks }, { hasLeader }) {
  const title = 'Locks and leaders';
  if (IS_SECONDARY) return nothing;
  if (!locks) return panel(title, empty('Locks and elections need a cluster.', 'quorate cluster status'));
  if (locks.length === 0) return panel(title, empty('No lock is held.', 'quorate lock NAME -- COMMAND'));
  const name = (/** @type {ReportedLock} */ it) => html`<bdi>${valueText(it.name, MAX_CELL_CHARS)}</bdi>`;
  const link = (/** @type {ReportedLock} */ it) =>
    typeof it.name === 'string' && !it.name.startsWith('.quorate/')
      ? html`<a class="key" href=${href(['registry'], { locks: 'yes', q: it.name })}>${name(it)}</a>`
      : html`<span class="key">${name(it)}</span>`;
  const holder = (/** @type {ReportedLock} */ { holder: it }) =>
    it ? [nodeLink(it.node), ' ', it.stepping_down ? badge('step-down requested', 'warn') : nothing] : 'none';
  return panel(title, [
    hasLeader ? nothing : notice('warn', 'The cluster has no leader, so this list may be outdated.'),
    excerpt({
      rows: locks,
      text: (it) => `${valueText(it.name, MAX_CELL_CHARS)} ${it.holder ? nodeName(it.holder.node) : ''}`,
      columns: [
        ['Name', link],
        ['Holder', holder],
        ['Fencing token', (it) => it.holder && String(it.holder.token)],
        locks.some((it) => it.holder?.value) && [
          'Value',
          (it) => it.holder?.value && html`<code>${valueText(it.holder.value, MAX_CELL_CHARS)}</code>`,
        ],
      ],
    }),
  ]);
}
