// One node.

import * as act from '../actions/nodes.js';
import { href } from '../lib/address.js';
import { duration, size } from '../lib/format.js';
import { rates, samples, watchMetrics } from '../lib/samples.js';
import { BYTES, BYTES_PER_SECOND, COUNT, PER_SECOND } from '../lib/scales.js';
import { nodeName } from '../lib/status.js';
import { graph } from '../parts/graph.js';
import { button, empty, facts, heading, loaded, needsLeader, notice, panel } from '../parts/layout.js';
import { badge, sentence, tags } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { appTable } from './apps.js';

/** @param {Context} context */
export function nodeView(context) {
  const { session, status, hasLeader, path } = context;
  const node = status.health.nodes.find((it) => it.node === path[0] || it.name === path[0]);
  /** @type {[string, string]} */
  const parent = ['Nodes', href(['nodes'])];
  if (!node) return [heading({ title: 'Not found', parent }), empty('The mesh has no such node.')];
  const isHere = node.node === status.node;
  const apps = status.health.apps.filter((it) => node.apps.includes(it.name));
  const details = facts([
    ['Role', node.role ?? 'member of the mesh'],
    ['Address', node.address && html`<code>${node.address}</code>`],
    ['Labels', tags(node.labels)],
    ['Round trip', node.state === 'up' && node.round_trip_us && duration(node.round_trip_us / 1000)],
    ['Clock offset', node.clock_offset_ms !== null && `${node.clock_offset_ms} ms`],
    ['Version', isHere && status.version],
    ['Data directory', isHere && html`<code>${status.data}</code>`],
    ['Id', html`<code>${node.node}</code>`],
  ]);
  return html`${heading({
    title: nodeName(node.node),
    parent,
    state: [badge(node.state), node.restriction && badge(node.restriction)],
    summary: isHere && 'The node that serves this console.',
    actions: session.owner && hasLeader && scheduling(node),
  })}
  ${hasLeader ? nothing : needsLeader('Nodes cannot be drained or cordoned, and their applications are unknown.')}
  ${node.remarks.map((it) => notice(node.state === 'up' ? 'idle' : 'bad', sentence(it)))}
  ${panel('Details', details, session.owner && membership(node, context))}
  ${panel('Resources', isHere ? resources() : reported(node))}
  ${apps.length > 0 ? html`<h2>Applications</h2>${appTable(apps)}` : nothing}`;
}

/** @param {NodeHealth} node */
function scheduling(node) {
  if (!node.role || node.role === 'witness' || node.role === 'mirror') return nothing;
  return [
    button('Edit labels', () => act.label(node)),
    node.restriction ? button('Uncordon', () => act.uncordon(node)) : button('Cordon', () => act.cordon(node)),
    node.restriction === 'drained' ? nothing : button('Drain', () => act.drain(node), 'danger'),
  ];
}

/**
 * @param {NodeHealth} node
 * @param {Context} context
 */
function membership(node, { status, hasLeader }) {
  const rename = button('Rename', () => act.rename(node));
  if (!status.health.quorum || !hasLeader || node.role === 'mirror' || node.state === 'removed') return rename;
  if (!node.role) return [rename, button('Add to cluster', () => act.addToCluster(node))];
  return [
    rename,
    node.role === 'voter' && node.state === 'up' ? button('Make leader', () => act.makeLeader(node)) : nothing,
    node.role === 'learner' ? button('Make voter', () => act.promote(node)) : nothing,
    button('Remove from cluster', () => act.removeFromCluster(node), 'danger'),
  ];
}

/** @param {NodeHealth} node */
function reported({ resources: it }) {
  if (!it) return empty('It has reported none. Its own console shows them.');
  return facts([
    ['Memory', it.memory_bytes !== null && size(it.memory_bytes)],
    ['Free disk space', it.disk_free_bytes !== null && size(it.disk_free_bytes)],
  ]);
}

function resources() {
  return loaded(
    watchMetrics(),
    () => html`<div class="graphs three">
      ${graph('Memory', samples('memory_bytes'), BYTES)}
      ${graph('Free disk space', samples('disk_free_bytes'), BYTES)}
      ${graph('Open files', samples('open_files'), COUNT)}
      ${graph('HTTP requests', rates('http_request_duration_seconds_count'), PER_SECOND)}
      ${graph('Store records', rates('records_total'), PER_SECOND)}
      ${graph('Traffic to peers', rates('sent_bytes_total'), BYTES_PER_SECOND)}
    </div>`,
  );
}
