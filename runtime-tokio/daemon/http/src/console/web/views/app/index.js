// One application: its heading, actions and tabs. A new tab is a file in this folder and a row in `TABS`.

import { move, restart, start, stop } from '../../actions/apps.js';
import { rollBack } from '../../actions/definition.js';
import { href } from '../../lib/address.js';
import { get, url } from '../../lib/api.js';
import { poll } from '../../lib/live.js';
import { record } from '../../lib/samples.js';
import { button, empty, heading, loaded, needsLeader, tabs } from '../../parts/layout.js';
import { badge } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';
import { dataTab } from './data.js';
import { definitionTab } from './definition.js';
import { deploysTab } from './deploys.js';
import { jobsTab } from './jobs.js';
import { logsTab } from './logs.js';
import { placementTab } from './placement.js';
import { statusTab } from './status.js';

/**
 * @typedef {object} Tab
 * @property {string} id
 * @property {string} label
 * @property {(app: App, context: Context) => unknown} view
 * @property {(app: App) => unknown} [applies]
 * @property {boolean} [needsOwner]
 */

/** @type {Tab[]} */
const TABS = [
  { id: 'status', label: 'Status', view: statusTab },
  { id: 'logs', label: 'Logs', view: logsOf, needsOwner: true },
  { id: 'deploys', label: 'Deploys', view: deploysTab, needsOwner: true },
  { id: 'jobs', label: 'Jobs', view: jobsTab, applies: ({ deployment: it }) => it?.jobs.length || it?.release_ms },
  { id: 'definition', label: 'Definition', view: definitionTab, needsOwner: true },
  { id: 'placement', label: 'Placement', view: placementTab },
  {
    id: 'data',
    label: 'Restore',
    view: dataTab,
    applies: (app) => app.databases?.length || app.state === 'stopped',
    needsOwner: true,
  },
];

/** @param {Context} context */
export function appView(context) {
  const { session, hasLeader, path } = context;
  const [name, tab = 'status'] = path;
  /** @type {[string, string]} */
  const parent = ['Applications', href(['apps'])];
  if (!hasLeader) {
    return html`${heading({ title: name, parent, state: badge('unknown') })}
      ${needsLeader('The state of this application is unknown, and it cannot be changed.')}
      ${session.owner ? logsTab(name, { preset: context.status.node }) : nothing}`;
  }
  const live = poll(`app ${name}`, (signal) => load(name, signal));
  const app = live.data;
  const body = (/** @type {App} */ it) => {
    const shown = TABS.filter(({ needsOwner, applies }) => (session.owner || !needsOwner) && (!applies || applies(it)));
    const links = shown.map(({ id, label }) => ({ label, link: href(['apps', name, id]), isCurrent: id === tab }));
    const view = shown.find(({ id }) => id === tab)?.view;
    return [
      tabs('Application', links),
      view ? view(it, context) : empty('There is no such tab, or you may not see it.'),
    ];
  };
  return html`${heading({
    title: name,
    parent,
    state: app && [badge(app.state), app.update && badge(app.update)],
    summary: app && `${app.mode}, ${app.ready} of ${app.wanted} ready`,
    actions: app && session.owner && actions(app, context.status.health.nodes),
  })}${loaded(live, body)}`;
}

/**
 * @param {App} app
 * @param {Context} context
 */
function logsOf({ name, mode, instances, deployment }, { status }) {
  // A node keeps the output after the application has left it.
  const others = status.health.nodes.filter((it) => it.role && it.role !== 'witness' && it.role !== 'mirror');
  const nodes = [...new Set([...instances, ...others].map((it) => it.node))];
  const services = deployment?.services?.map((it) => it.name);
  // Only a singleton has one output that can be followed across moves.
  const preset = mode === 'singleton' ? undefined : instances[0]?.node;
  return logsTab(name, { nodes, preset, services, hasAccessLog: Boolean(deployment?.urls.length) });
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
async function load(name, signal) {
  /** @type {App} */
  const app = await get(url`/v1/apps/${name}`, signal);
  const lags = (app.databases ?? []).flatMap((it) => it.copies).flatMap((it) => it.lacks ?? []);
  record(`ready ${name}`, app.ready);
  record(`lag ${name}`, lags.length > 0 ? Math.max(...lags) : undefined);
  return app;
}

/**
 * @param {App} app
 * @param {NodeHealth[]} nodes
 */
function actions(app, nodes) {
  if (app.state === 'stopped') return button('Start', () => start(app), 'primary');
  const isCandidate = (/** @type {NodeHealth} */ it) =>
    it.state === 'up' && it.role && it.role !== 'witness' && !it.restriction && !it.apps.includes(app.name);
  const targets = app.mode === 'singleton' ? nodes.filter(isCandidate) : [];
  const earlier = app.deployment?.rollback_to;
  return [
    button('Restart', () => restart(app)),
    targets.length > 0 ? button('Move', () => move(app, targets)) : nothing,
    earlier ? button('Roll back', () => rollBack(app.name, earlier)) : nothing,
    button('Stop', () => stop(app), 'danger'),
  ];
}
