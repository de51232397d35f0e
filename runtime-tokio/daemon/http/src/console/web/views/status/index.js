// The state of the node and its store on one page. It needs no quorum, and no right but to read the store.

import { CONSOLE } from '../../lib/api.js';
import { watch } from '../../lib/live.js';
import { loaded } from '../../parts/layout.js';
import { filter } from '../../parts/table.js';
import { verdict } from '../../parts/verdict.js';
import { html } from '../../vendor/lit-html/lit-html.js';
import { applications, moves } from './apps.js';
import { conflicts, locks, stores } from './data.js';
import { nodes, upkeep } from './nodes.js';

/** @type {((report: StatusReport, context: Context) => unknown)[]} */
const PANELS = [conflicts, applications, moves, nodes, stores, locks, upkeep];

/** @param {Context} context */
export function statusView(context) {
  /** @type {import('../../lib/live.js').Live<StatusReport>} */
  const live = watch(`${CONSOLE}/status`);
  const checks = context.query.has('checks') ? { data: live.data?.checks } : undefined;
  return html`${verdict(context.status.health, checks)}
    <div class="actions">${filter('Filter the tables')}</div>
    ${loaded(live, (report) => PANELS.map((show) => show(report, context)))}`;
}
