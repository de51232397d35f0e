// The verdict with its causes, and a map of the nodes with what runs on them.

import { href } from '../lib/address.js';
import { capitalized, counted, duration, number } from '../lib/format.js';
import { SLOW_POLL_MS, watch } from '../lib/live.js';
import { rates, samples, watchMetrics } from '../lib/samples.js';
import { BYTES, BYTES_PER_SECOND, PER_SECOND } from '../lib/scales.js';
import { nodeName } from '../lib/status.js';
import { graph } from '../parts/graph.js';
import { icon } from '../parts/icons.js';
import { empty, loaded, notice, panel, tiles } from '../parts/layout.js';
import { badge, nodeLink, time, toneOf } from '../parts/text.js';
import { verdict } from '../parts/verdict.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { auditSubject } from './audit.js';
import { faults } from './faults.js';

const MAX_NODES = 12;
const MAX_APPS_PER_NODE = 8;
const RECENT_RECORDS = 5;

/** @param {Context} context */
export function overviewView({ session, status, query }) {
  const conflicts = watchMetrics().data?.get('conflicts');
  const listed = html`<a href=${href(['status'])}>The status view lists them</a>`;
  return html`${verdict(status.health, query.has('checks') ? watch('/v1/doctor') : undefined)}
    ${conflicts ? notice('idle', html`Keys with conflicting values: ${number(conflicts)}. ${listed}.`) : nothing}
    ${summary(status)} ${map(status)} ${session.dev ? faults(status) : nothing}
    <div class="columns">
      ${panel('Recent changes', recentChanges(), html`<a href=${href(['audit'])}>Audit log</a>`)}
      ${panel(`Load on ${nodeName(status.node)}`, load(status), nodeDetails(status))}
    </div>`;
}

/** @param {Status} status */
function nodeDetails({ node }) {
  return html`<a href=${href(['nodes', node])}>Details</a>`;
}

/** @param {Status} status */
function summary({ health, backup }) {
  const nodes = health.nodes.filter((it) => it.state !== 'removed');
  const unreachable = nodes.filter((it) => it.state === 'unreachable').length;
  return tiles([
    {
      label: 'Nodes',
      value: `${nodes.filter((it) => it.state === 'up').length} of ${nodes.length} up`,
      note: unreachable > 0 ? `${unreachable} unreachable` : 'None unreachable',
      tone: unreachable > 0 ? 'bad' : undefined,
      link: href(['nodes']),
    },
    { label: 'Quorum', ...quorumTile(health.quorum) },
    { label: 'Applications', link: href(['apps']), ...appsTile(health) },
    {
      label: 'Latest backup',
      value: backup?.last ? time(backup.last.created_ms) : 'None',
      note: backup?.every_ms ? `Every ${duration(backup.every_ms)}` : 'No schedule on this node',
      tone: backup?.error ? 'bad' : undefined,
      link: href(['backups']),
    },
  ]);
}

/**
 * @param {Health['quorum']} quorum
 * @returns {{ value: string, note: string, tone?: Tone }}
 */
function quorumTile(quorum) {
  if (!quorum) return { value: 'None', note: 'This node is in no consensus cluster' };
  const value = `${quorum.up} of ${counted(quorum.voters, 'voter')}`;
  if (!quorum.leader) return { value, note: 'No leader', tone: 'bad' };
  const spare = quorum.up - Math.floor(quorum.voters / 2) - 1;
  const note = `${nodeName(quorum.leader)} leads; ${spare > 0 ? spare : 'no'} more may fail`;
  return { value, note, tone: quorum.up < quorum.voters ? 'warn' : undefined };
}

/**
 * @param {Health} health
 * @returns {{ value: string, note: string, tone?: Tone }}
 */
function appsTile({ apps, problems }) {
  if (problems.some((it) => it.check === 'replay')) return { value: 'Unknown', note: 'No leader since the start' };
  if (apps.length === 0) return { value: 'None', note: 'Nothing is defined' };
  if (apps.every((it) => it.state === 'unknown')) return { value: 'Unknown', note: `${apps.length} defined` };
  const others = apps.map((it) => it.state).filter((it) => it !== 'ready');
  const counts = [...new Set(others)].map((state) => `${others.filter((it) => it === state).length} ${state}`);
  const instances = apps.reduce((sum, it) => sum + it.ready, 0);
  return {
    value: `${apps.length - others.length} of ${apps.length} ready`,
    note: counts.join(', ') || counted(instances, 'instance'),
    tone: /** @type {Tone[]} */ (['bad', 'warn']).find((tone) => others.some((it) => toneOf(it) === tone)),
  };
}

/** @param {Status} status */
function map({ node: here, health }) {
  const nodes = health.nodes.filter((it) => it.state !== 'removed');
  const apps = new Map(health.apps.map((it) => [it.name, it]));
  /** @type {(node: NodeHealth, name: string) => unknown} */
  const chip = (node, name) => {
    const isReady = node.state === 'up' && apps.get(name)?.nodes.includes(node.node);
    return html`<a class="chip ${isReady ? 'good' : 'warn'}" href=${href(['apps', name])}
      >${name}${isReady ? nothing : html` <small>not ready</small>`}</a>`;
  };
  const card = (/** @type {NodeHealth} */ it) => {
    const distance = it.node === here ? 'this node' : it.round_trip_us && duration(it.round_trip_us / 1000);
    const more = it.apps.length - MAX_APPS_PER_NODE;
    return html`<li class="node ${toneOf(it.state)}">
      <header>${icon('nodes')}<h3>${nodeLink(it.node)}</h3>${it.restriction && badge(it.restriction)}${badge(it.state)}</header>
      <small>${[it.role, it.address, it.state === 'up' && distance].filter(Boolean).join(' · ')}</small>
      <div class="chips">
        ${it.apps.slice(0, MAX_APPS_PER_NODE).map((name) => chip(it, name))}
        ${more > 0 ? html`<a href=${href(['nodes', it.node])}>${more} more</a>` : nothing}
        ${it.apps.length === 0 && it.state !== 'up' ? html`<small>${it.remarks[0]}</small>` : nothing}
      </div>
    </li>`;
  };
  return html`<section>
    <h2 class="spoken">Nodes</h2>
    <ul class="map">${nodes.slice(0, MAX_NODES).map(card)}</ul>
    ${nodes.length > MAX_NODES ? html`<p class="next"><a href=${href(['nodes'])}>All ${nodes.length} nodes</a></p>` : nothing}
  </section>`;
}

/** @param {Status} status */
function load({ health }) {
  return html`<div class="graphs">
    ${graph('Memory', samples('memory_bytes'), BYTES)}
    ${graph('Traffic to peers', rates('sent_bytes_total'), BYTES_PER_SECOND)}
    ${graph('Store records', rates('records_total'), PER_SECOND)}
    ${health.quorum ? graph('Registry revisions', rates('cluster_revision'), PER_SECOND) : nothing}
  </div>`;
}

function recentChanges() {
  const item = (/** @type {AuditRecord} */ it) => html`<li class=${toneOf(it.outcome)}>
    <span><b>${capitalized(it.action)}</b> ${auditSubject(it)}
      <small>by ${it.actor} on ${nodeName(it.node)}${it.outcome === 'succeeded' ? '' : `: ${it.outcome}`}</small>
    </span>${time(it.at_ms)}
  </li>`;
  return loaded(watch(`/v1/audit?limit=${RECENT_RECORDS}`, SLOW_POLL_MS), (/** @type {AuditRecord[]} */ records) =>
    records.length > 0 ? html`<ol class="events">${records.toReversed().map(item)}</ol>` : empty('No changes yet.'),
  );
}
