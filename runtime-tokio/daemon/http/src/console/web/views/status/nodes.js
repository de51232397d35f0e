// The status view's nodes with their links to this one, and this node's own upkeep.

import { IS_SECONDARY } from '../../lib/api.js';
import { counted, duration, number, short, size } from '../../lib/format.js';
import { nodeName } from '../../lib/status.js';
import { facts, notice, panel } from '../../parts/layout.js';
import { excerpt, footnote } from '../../parts/table.js';
import { badge, NONE, nodeLink, sentence, time } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

const CLASSES = /** @type {const} */ (['control', 'updates', 'bulk']);
const MAX_NAMED_APPS = 3;
const MAX_DAMAGED_FILES = 10;

/** @typedef {{ id: string, health?: NodeHealth, peer?: Peer }} Row */

/**
 * @param {StatusReport} report
 * @param {Context} context
 */
export function nodes({ peers }, { status }) {
  const links = new Map(peers.map((it) => [it.node, it]));
  const entries = new Map(status.members.map((it) => [it.node, it.entries]));
  /** @type {Row[]} */
  const rows = [
    ...status.health.nodes.map((it) => ({ id: it.node, health: it, peer: links.get(it.node) })),
    // An address that has not answered yet has no id.
    ...peers.filter((it) => !entries.has(it.node)).map((it) => ({ id: it.node, peer: it })),
  ];
  const address = (/** @type {Row} */ it) => it.health?.address ?? it.peer?.address?.split('/')[0];
  const name = (/** @type {Row} */ it) =>
    html`${it.health ? nodeLink(it.id) : short(it.id)}<p><small>${[it.health?.role, address(it)].filter(Boolean).join(' · ')}</small></p>`;
  /** @type {(it: Row, direction: 'bytes_in' | 'bytes_out') => unknown} */
  const carried = ({ peer }, direction) => (peer ? size(sum(CLASSES, (it) => peer.carried[it][direction])) : NONE);
  const list = excerpt({
    rows,
    text: (it) => [it.id, nodeName(it.id), it.health?.state, it.health?.role, address(it)].join(' '),
    columns: [
      ['Node', name],
      ['State', (it) => state(it, it.id === status.node)],
      ['Round trip', (it) => (it.health?.round_trip_us ? duration(it.health.round_trip_us / 1000) : NONE)],
      ['Clock offset', (it) => (typeof it.peer?.clock_offset_ms === 'number' ? `${it.peer.clock_offset_ms} ms` : NONE)],
      ['Entries', (it) => (it.health ? number(entries.get(it.id) ?? 0) : NONE)],
      ['Received', (it) => carried(it, 'bytes_in')],
      ['Sent', (it) => carried(it, 'bytes_out')],
    ],
  });
  return panel('Nodes', [list, traffic(peers)]);
}

/**
 * @param {Row} row
 * @param {boolean} isHere
 */
function state({ health, peer }, isHere) {
  const apps = health?.apps ?? [];
  const remarks = [
    isHere && 'this node',
    peer?.relay && `via relay ${nodeName(peer.relay)}`,
    health?.restriction,
    apps.length > 0 && `runs ${apps.length > MAX_NAMED_APPS ? counted(apps.length, 'application') : apps.join(', ')}`,
    ...(health?.remarks ?? [peer?.error]),
  ];
  return html`${badge(health?.state ?? (peer?.state === 'open' ? 'up' : 'unreachable'))}
    <p><small>${sentence(remarks.filter(Boolean).join('; '))}</small></p>`;
}

/**
 * @template T
 * @param {readonly T[]} items
 * @param {(item: T) => number} amount
 */
function sum(items, amount) {
  return items.reduce((total, it) => total + amount(it), 0);
}

/** @param {Peer[]} peers */
function traffic(peers) {
  const all = peers.map((it) => it.carried);
  const bytes = CLASSES.map((name) => sum(all, (it) => it[name].bytes_in + it[name].bytes_out));
  if (!bytes.some(Boolean)) return nothing;
  const streams = sum(all, (it) => it.streams);
  const reused = Math.floor((100 * sum(all, (it) => it.reused)) / streams);
  const dropped = sum(all, (it) => sum(CLASSES, (name) => it[name].dropped));
  return footnote([
    `Peer traffic: ${CLASSES.map((name, index) => `${size(bytes[index])} ${name}`).join(', ')}.`,
    streams > 0 ? ` ${reused} % of ${counted(streams, 'stream')} reused a connection.` : '',
    dropped > 0 ? ` Dropped: ${counted(dropped, 'message')}.` : '',
  ]);
}

/**
 * @param {StatusReport} _
 * @param {Context} context
 */
export function upkeep(_, { status }) {
  const { key, scrub, flight_recorder_bytes: recorded, panic_capsule: capsule } = status;
  const recorder = recorded
    ? `Recording up to ${size(recorded)} of recent inputs. Save them with \`quorate debug capture\`.`
    : 'Off. To record recent inputs for replay, use `quorate up --flight-recorder 64MB`.';
  const isRepaired = (/** @type {Damage} */ it) => it.state === 'repaired';
  const damage = scrub?.damage ?? [];
  const files = [...damage.filter((it) => !isRepaired(it)), ...damage.filter(isRepaired).reverse()];
  const file = (/** @type {Damage} */ it) =>
    notice(
      isRepaired(it) ? 'idle' : 'bad',
      html`<b>${it.state}</b> ${time(it.changed_ms)}: <code>${it.file}</code>: ${sentence(`${it.problem}; ${it.remedy}`)}`,
    );
  if (IS_SECONDARY && !key) return nothing;
  return panel('This node', [
    capsule
      ? notice('warn', sentence(`A failed assertion has saved a capsule: \`quorate sim replay ${capsule}\``))
      : nothing,
    files.slice(0, MAX_DAMAGED_FILES).map(file),
    facts([
      ['Scrubbing', scrub && scrubbing(scrub)],
      [
        'Key',
        key &&
          html`<code>${short(key.key)}</code>, after ${counted(key.rotations, 'rotation')}. Protection: ${key.protection ?? 'none'}.`,
      ],
      ['Flight recorder', !IS_SECONDARY && sentence(recorder)],
    ]),
  ]);
}

/** @param {Scrub} scrub */
function scrubbing({ last, current, bytes_per_s, repaired }) {
  const isOff = !current && bytes_per_s === null;
  return [
    last?.finished_ms ? html`${size(last.bytes)} verified ${time(last.finished_ms)}. ` : nothing,
    current ? `A pass is running, and has read ${size(current.bytes)}. ` : nothing,
    isOff ? 'Background passes are off. ' : nothing,
    last || current || isOff ? nothing : 'The first pass has not begun. ',
    repaired > 0 ? `Repaired: ${counted(repaired, 'file')}.` : nothing,
  ];
}
