// All applications, problems first.

import { rebalance } from '../actions/apps.js';
import { create } from '../actions/definition.js';
import { nodeName } from '../lib/status.js';
import { button, empty, heading, needsLeader } from '../parts/layout.js';
import { pagedTable } from '../parts/table.js';
import { appLink, badge, joined, NONE, nodeLink, toneOf } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** @type {Tone[]} */
const ORDER = ['bad', 'warn', 'good', 'idle'];
const MAX_LISTED = 3;

/** @param {Context} context */
export function appsView({ session, status, hasLeader }) {
  const { apps } = status.health;
  const actions = [
    apps.length > 1 ? button('Rebalance', rebalance) : nothing,
    button('Run application', create, 'primary'),
  ];
  const none = hasLeader
    ? empty(
        'There are no applications. They need a cluster, and nodes that were started with --apps.',
        'quorate app init shop --port 8080 -- ./server',
      )
    : nothing;
  return html`${heading({
    title: 'Applications',
    summary: 'Programs that the cluster keeps running, and moves when a node fails.',
    actions: session.owner && hasLeader && actions,
  })}
  ${hasLeader ? nothing : needsLeader('The state of applications is unknown, and singletons stop.')}
  ${apps.length > 0 ? appTable(apps) : none}`;
}

/** @param {AppHealth[]} apps */
export function appTable(apps) {
  const rank = (/** @type {AppHealth} */ it) => ORDER.indexOf(toneOf(it.state));
  return pagedTable({
    label: 'Filter by name, state or node',
    rows: apps.toSorted((a, b) => rank(a) - rank(b)),
    text: (it) => [it.name, it.state, ...it.nodes.map(nodeName), ...it.addresses].join(' '),
    columns: [
      ['Application', (it) => appLink(it.name)],
      ['State', (it) => badge(it.state)],
      ['Ready', (it) => (it.state === 'unknown' ? NONE : `${it.ready} of ${it.wanted}`)],
      ['Nodes', (it) => joined(it.nodes, nodeLink, MAX_LISTED)],
      ['Addresses', (it) => joined([...new Set(it.addresses)], (address) => html`<code>${address}</code>`, MAX_LISTED)],
    ],
  });
}
