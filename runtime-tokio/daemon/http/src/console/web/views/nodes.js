// All nodes of the mesh.

import { addNode } from '../actions/nodes.js';
import { duration, number } from '../lib/format.js';
import { nodeName } from '../lib/status.js';
import { button, heading } from '../parts/layout.js';
import { pagedTable } from '../parts/table.js';
import { badge, NONE, nodeLink, tags } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** @param {Context} context */
export function nodesView({ session, status, hasLeader }) {
  return html`${heading({
    title: 'Nodes',
    summary: `The members of the mesh, as ${nodeName(status.node)} sees them.`,
    actions: session.owner && button('Add node', () => addNode(status), 'primary'),
  })}
  ${pagedTable({
    label: 'Filter by name, state or label',
    rows: status.health.nodes,
    text: (it) => [it.name, it.node, it.state, it.role, it.restriction, it.address, ...it.labels].join(' '),
    columns: [
      ['Node', (it) => [nodeLink(it.node), it.node === status.node ? html`<p><small>this node</small></p>` : nothing]],
      ['State', (it) => [badge(it.state), ' ', it.restriction && badge(it.restriction)]],
      ['Role', (it) => it.role ?? NONE],
      ['Address', (it) => (it.address ? html`<code>${it.address}</code>` : NONE)],
      ['Round trip', (it) => (it.state === 'up' && it.round_trip_us ? duration(it.round_trip_us / 1000) : NONE)],
      ['Applications', (it) => (hasLeader ? number(it.apps.length) : NONE)],
      ['Labels', (it) => tags(it.labels)],
    ],
  })}`;
}
