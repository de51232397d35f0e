// The status view's applications, as this node last knew them, and their latest moves.

import { href } from '../../lib/address.js';
import { capitalized, counted, duration, number, utc } from '../../lib/format.js';
import { nodeName } from '../../lib/status.js';
import { notice, panel } from '../../parts/layout.js';
import { excerpt, footnote } from '../../parts/table.js';
import { appLink, badge, NONE, nodeLink, sentence, time, toneOf } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

/** @type {Tone[]} */
const ORDER = ['bad', 'warn', 'good', 'idle'];
/** The start of the `why` of an instance that runs, but is not well. */
const FAILED_CHECK = 'its last health check failed';

/**
 * @param {StatusReport} report
 * @param {Context} context
 */
export function applications({ apps, app_count, is_current }, { session, status }) {
  if (apps.length === 0) return nothing;
  const silent = new Set(status.health.nodes.filter((it) => it.state === 'unreachable').map((it) => it.node));
  // A node's report lasts until its lease expires, so an application may count as ready on one that has died.
  const isSure = (/** @type {App} */ app) =>
    is_current && !app.instances.some((it) => it.state === 'ready' && silent.has(it.node));
  const tone = (/** @type {ReportedApp} */ { app, needs_attention }) =>
    needs_attention ? 'bad' : isSure(app) && !app.warnings ? toneOf(app.state) : 'warn';
  const state = (/** @type {ReportedApp} */ it) =>
    html`${badge(isSure(it.app) ? it.app.state : `was ${it.app.state}`, tone(it))}
      <p class="nowrap"><small>${it.app.ready} of ${it.app.wanted} ready</small></p>
      ${it.restarts > 0 ? html`<p><small>${counted(it.restarts, 'restart')}</small></p>` : nothing}`;
  const logs = (/** @type {App} */ { name }) =>
    html` · <a href=${href(['apps', name, 'logs'])} aria-label="Logs of ${name}">Logs</a>`;
  const list = excerpt({
    rows: apps.toSorted((a, b) => ORDER.indexOf(tone(a)) - ORDER.indexOf(tone(b))),
    text: ({ app }) => [app.name, app.state, app.why, ...app.instances.map((it) => nodeName(it.node))].join(' '),
    columns: [
      [
        'Application',
        ({ app }) =>
          html`${appLink(app.name)}<p class="nowrap"><small>${app.mode}${session.owner ? logs(app) : nothing}</small></p>`,
      ],
      ['State', state],
      ['Instances', ({ app }) => instances(app, silent, is_current)],
      ['Details', details],
    ],
  });
  return panel('Applications', [
    is_current ? nothing : notice('warn', 'This node has no leader, so this is the last state that it knew.'),
    list,
    app_count > apps.length ? footnote(`${number(app_count - apps.length)} others are not listed here.`) : nothing,
  ]);
}

/**
 * Those that serve come first, then the standbys, then the nodes that are down.
 * @param {App} app
 * @param {Set<string>} silent
 * @param {boolean} isCurrent
 */
function instances({ instances, down = [] }, silent, isCurrent) {
  const line = (/** @type {Instance} */ { node, state, why, checks = {} }) => {
    const results = Object.values(checks);
    const passing = results.filter((it) => !it.why).length;
    const ready = why?.startsWith(FAILED_CHECK) ? 'unhealthy' : isCurrent ? 'ready' : 'was ready';
    const shown = silent.has(node) ? 'unreachable' : state === 'ready' ? ready : state;
    const note = html`<small class="nowrap">checks: ${passing} of ${results.length} pass</small>`;
    return html`<p>${nodeLink(node)} ${badge(shown)} ${results.length > 0 ? note : nothing}</p>`;
  };
  const isStandby = (/** @type {Instance} */ it) => Number(it.state === 'standing_by');
  const lines = [
    ...instances.toSorted((a, b) => isStandby(a) - isStandby(b)).map(line),
    ...down.map((node) => html`<p>${nodeLink(node)} ${badge('down', 'bad')}</p>`),
  ];
  return lines.length > 0 ? html`<div class="lines">${lines}</div>` : NONE;
}

/** @param {ReportedApp} reported */
function details({ app, needs_attention, in_sync }) {
  const { why, help, warnings = [], can_lose = [], databases = [], ring } = app;
  const causes = [
    why && capitalized(why),
    needs_attention && help && `Suggested fix: ${help}`,
    ...warnings.map((it) => `Warning: ${it}`),
  ].flatMap((it) => it || []);
  const remarks = [
    ...can_lose.map((it) => `A failover can lose: ${it.what}`),
    ...databases.map((it) => replication(it, in_sync[it.name])),
    ...(ring ? [`${ring.partitions} partitions, ${ring.moving} moving`] : []),
  ];
  if (causes.length + remarks.length === 0) return undefined;
  return [
    causes.map((it) => html`<p>${sentence(it)}</p>`),
    remarks.map((it) => html`<p><small>${sentence(it)}</small></p>`),
  ];
}

/**
 * @param {Database} database
 * @param {number} inSync
 */
function replication({ name, files, volumes, wanted, copies, snapshot_ms }, inSync) {
  const subject = files
    ? `Files in ${files.join(', ')}`
    : volumes
      ? `Volume ${Object.keys(volumes).join(', ')}`
      : `Database ${name}`;
  return [
    `${subject}: ${inSync} in sync, ${wanted} required`,
    ...copies.filter((it) => it.state === 'writes').map((it) => `primary on ${nodeName(it.node)}`),
    ...copies.flatMap((it) => (it.lacks ? `${nodeName(it.node)} lags by ${number(it.lacks)}` : [])),
    ...(snapshot_ms ? [`snapshot as of ${utc(snapshot_ms)} UTC`] : []),
  ].join('; ');
}

/** @param {StatusReport} report */
export function moves({ moves }) {
  if (moves.length === 0) return nothing;
  const describe = (/** @type {Move} */ { kind, from, to }) => {
    if (!from || from === to) return `${from ? 'recovered' : 'started'} on ${nodeName(to)}`;
    return `${kind === 'failover' ? 'failed over' : 'moved'} from ${nodeName(from)} to ${nodeName(to)}`;
  };
  return panel(
    'Latest moves',
    excerpt({
      rows: moves,
      text: ({ app, event }) => `${app} ${describe(event)}`,
      columns: [
        ['Application', ({ app }) => appLink(app)],
        ['Move', ({ event }) => describe(event)],
        ['Took', ({ event }) => (event.duration_ms === null ? NONE : duration(event.duration_ms))],
        ['When', ({ event }) => time(event.at_ms)],
      ],
    }),
  );
}
