// An application's status. Each function in `PANELS` draws one subject, or nothing if the application lacks it.

import { restartService } from '../../actions/apps.js';
import { href } from '../../lib/address.js';
import { get, url } from '../../lib/api.js';
import { capitalized, counted, duration, number, size } from '../../lib/format.js';
import { poll } from '../../lib/live.js';
import { rates, record, samples } from '../../lib/samples.js';
import { BYTES, CHANGES, COUNT, MILLICORES, PER_SECOND } from '../../lib/scales.js';
import { nodeName } from '../../lib/status.js';
import { graph } from '../../parts/graph.js';
import { button, empty, notice, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { badge, joined, NONE, nodeLink, sentence, time, toneOf } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';
import { traffic } from './traffic.js';

const MAX_MOVES = 8;
const MAX_GRAPHED_INSTANCES = 6;
/** The interval at which nodes measure their programs. */
const USAGE_POLL_MS = 5000;

/** @type {((app: App, context: Context) => unknown)[]} */
const PANELS = [
  problems,
  addresses,
  instances,
  services,
  losses,
  traffic,
  resources,
  certificates,
  databases,
  partitions,
  history,
];

/**
 * @param {App} app
 * @param {Context} context
 */
export function statusTab(app, context) {
  return PANELS.map((show) => show(app, context));
}

/** @param {App} app */
function problems({ state, why, help, warnings = [] }) {
  const cause = html`<b>${sentence(capitalized(why ?? ''))}</b>${help && html`<p>${sentence(help)}</p>`}`;
  return [why ? notice(toneOf(state), cause) : nothing, warnings.map((it) => notice('warn', sentence(it)))];
}

/**
 * @param {App} app
 * @param {Context} context
 */
function addresses({ name }, { status }) {
  const all = status.health.apps.find((it) => it.name === name)?.addresses ?? [];
  return all.length > 0 ? html`<p>Serves at ${joined(all, (it) => html`<code>${it}</code>`)}</p>` : nothing;
}

/** @param {App} app */
function instances({ instances, down = [] }) {
  const lost = down.filter((node) => !instances.some((it) => it.node === node));
  /** @type {(node: string) => Instance} */
  const unreachable = (node) => ({ node, state: 'unreachable', current: true, failures: 0, since_ms: 0 });
  /** @type {Instance[]} */
  const rows = [...instances, ...lost.map(unreachable)];
  if (rows.length === 0) return panel('Instances', empty('No node has an instance.'));
  return panel(
    'Instances',
    table(rows, [
      ['Node', (it) => nodeLink(it.node)],
      ['State', (it) => badge(it.state)],
      ['Since', (it) => (it.since_ms ? time(it.since_ms) : NONE)],
      ['Definition', (it) => (it.state === 'unreachable' ? NONE : it.current ? 'latest' : 'previous')],
      ['Failures', (it) => number(it.failures)],
      rows.some((it) => it.checks) && ['Checks', checks],
      rows.some((it) => it.why) && ['Cause', (it) => sentence(it.why ?? '')],
    ]),
  );
}

/**
 * @param {App} app
 * @param {Context} context
 */
function services({ name, deployment }, { session }) {
  if (!deployment?.services) return nothing;
  const used = poll(`usage ${name}`, (signal) => readUsage(name, signal), USAGE_POLL_MS).data?.[0]?.services;
  /** @type {(it: StackService, show: (sample: Usage['samples'][number]) => string) => unknown} */
  const latest = (it, show) => used?.[it.name]?.slice(-1).map(show)[0] ?? NONE;
  const logs = (/** @type {StackService} */ it) => href(['apps', name, 'logs'], { service: it.name });
  const ports = (/** @type {StackService} */ it) => [...(it.is_web ? ['ingress'] : []), ...it.ports].join(', ');
  return panel(
    'Services',
    table(deployment.services, [
      ['Service', (it) => (session.owner ? html`<a href=${logs(it)}>${it.name}</a>` : it.name)],
      ['State', (it) => badge(it.state ?? 'down', it.state === 'running' ? 'good' : undefined)],
      ['Image', (it) => html`<code title=${it.image}>${it.image.split('@')[0]}</code>`],
      ['Ports', (it) => ports(it) || NONE],
      ['Restarts', (it) => number(it.restarts)],
      ['CPU', (it) => latest(it, (sample) => `${number(Math.ceil(sample.millicores / 10))} %`)],
      ['Memory', (it) => latest(it, (sample) => size(sample.memory_bytes))],
      session.owner && ['Action', (it) => button('Restart', () => restartService(name, it.name))],
    ]),
  );
}

/** @param {App} app */
function losses({ can_lose = [] }) {
  if (can_lose.length === 0) return nothing;
  const lines = can_lose.map((it) => html`<p>${sentence(capitalized(it.what))}</p>`);
  return panel('A failover can lose', html`<div class="padded">${lines}</div>`);
}

/** @param {Instance} instance */
function checks({ checks }) {
  if (!checks) return NONE;
  return Object.entries(checks).map(([name, { history, why }]) => {
    const results = [...history];
    const summary = `${results.filter((it) => it === '+').length} of the last ${results.length} passed`;
    const marks = results.map((it) => html`<i class=${it === '+' ? 'good' : it === '-' ? 'bad' : 'warn'}></i>`);
    return html`<p>${name} <span class="results" role="img" aria-label=${summary} title=${summary}>${marks}</span>
      ${why && html`<small>${sentence(why)}</small>`}</p>`;
  });
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function readUsage(name, signal) {
  /** @type {Usage[]} */
  const all = await get(url`/v1/apps/${name}/usage`, signal);
  record(`commits ${name}`, all[0]?.commits ?? undefined);
  return all;
}

/** @param {App} app */
function resources({ name }) {
  const all = poll(`usage ${name}`, (signal) => readUsage(name, signal), USAGE_POLL_MS).data ?? [];
  const counter = `commits ${name}`;
  const commits = samples(counter).length > 0 ? [graph('Commits', rates(counter), PER_SECOND)] : [];
  const graphs = (/** @type {Usage} */ { node, samples }) => {
    const cpu = samples.map((it) => ({ atMs: it.at_ms, value: it.millicores }));
    const memory = samples.map((it) => ({ atMs: it.at_ms, value: it.memory_bytes }));
    return [graph(`CPU on ${nodeName(node)}`, cpu, MILLICORES), graph(`Memory on ${nodeName(node)}`, memory, BYTES)];
  };
  const measured = all.filter((it) => !it.problem);
  const shown = [...measured.slice(0, MAX_GRAPHED_INSTANCES).flatMap(graphs), ...commits];
  const unmeasured = all.flatMap(({ node, problem }) =>
    problem ? notice('warn', sentence(`Not measured on ${nodeName(node)}: ${problem}`)) : [],
  );
  if (all.length === 0) return nothing;
  return panel(
    'Resources',
    [unmeasured, shown.length > 0 ? html`<div class="graphs">${shown}</div>` : nothing],
    measured.length > MAX_GRAPHED_INSTANCES &&
      html`<small>${MAX_GRAPHED_INSTANCES} of ${measured.length} instances</small>`,
  );
}

/** @param {App} app */
function certificates({ deployment }) {
  if (!deployment?.certificates.length) return nothing;
  return panel(
    'Certificates',
    table(deployment.certificates, [
      ['Host name', (it) => it.host],
      ['Expires', (it) => (it.expires_ms ? time(it.expires_ms) : badge('not issued', 'warn'))],
    ]),
  );
}

/** @param {App} app */
function databases({ databases = [] }) {
  return databases.map(({ name, path, wanted, copies, volumes, stack_volumes, used_bytes, limit_bytes }) =>
    panel(
      volumes ? `Volume ${(stack_volumes ?? Object.keys(volumes)).join(', ')}` : `Database ${name}`,
      table(copies, [
        ['Replica', (it) => nodeLink(it.node)],
        ['State', (it) => badge(it.state)],
        ['Lag', (it) => (it.lacks == null ? NONE : counted(it.lacks, 'change'))],
        volumes !== undefined && ['On disk', (it) => (it.image_bytes == null ? NONE : size(it.image_bytes))],
        volumes !== undefined && ['History', (it) => (it.history_bytes == null ? NONE : size(it.history_bytes))],
        copies.some((it) => it.progress) && ['Progress', (it) => it.progress ?? NONE],
        copies.some((it) => it.why) && [
          'Problem',
          (it) => it.why?.split('\n').map((line) => html`<p>${sentence(line)}</p>`),
        ],
        copies.some((it) => it.aside) && ['Quarantined', (it) => it.aside && html`<code>${it.aside}</code>`],
      ]),
      volumes
        ? html`<small>${limit_bytes ? `${size(used_bytes ?? 0)} of ${size(limit_bytes)} used, ` : ''}an fsync needs ${counted(wanted, 'node')}</small>`
        : html`<small><code>${path}</code>, a commit needs ${counted(wanted, 'node')}</small>`,
    ),
  );
}

/** @param {App} app */
function partitions({ ring }) {
  if (!ring) return nothing;
  return panel(
    'Partitions',
    table(ring.shares, [
      ['Node', (it) => nodeLink(it.node)],
      ['Owns', (it) => `${it.owns} of ${ring.partitions}`],
      ['Address', (it) => it.address ?? NONE],
    ]),
    html`<small>${ring.moving} moving, ${ring.unowned} without an owner</small>`,
  );
}

/** @param {App} app */
function history({ name, moves = [], databases }) {
  const item = (/** @type {Move} */ { kind, from, to, at_ms, duration_ms }) => {
    const took = duration_ms ? `${kind === 'start' ? 'ready after' : 'down for'} ${duration(duration_ms)}` : '';
    return html`<li class=${kind === 'failover' ? 'warn' : 'good'}>
      <span><b>${from === to ? 'Restart' : capitalized(kind)}</b> ${from && from !== to ? html`from ${nodeLink(from)} to` : 'on'} ${nodeLink(to)}
        <small>${took}</small>
      </span>${time(at_ms)}
    </li>`;
  };
  const latest = moves.slice(-MAX_MOVES).reverse();
  const graphs = html`<div class="graphs">
    ${graph('Ready instances', samples(`ready ${name}`), COUNT)}
    ${databases ? graph('Largest replica lag', samples(`lag ${name}`), CHANGES) : nothing}
  </div>`;
  return html`<div class="columns">
    ${panel('Moves', latest.length > 0 ? html`<ol class="events">${latest.map(item)}</ol>` : empty('None yet.'))}
    ${panel('Graphs', graphs)}
  </div>`;
}
