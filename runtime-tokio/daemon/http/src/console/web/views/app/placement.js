// Why an application runs where it does.

import { url } from '../../lib/api.js';
import { SLOW_POLL_MS, watch } from '../../lib/live.js';
import { loaded, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { badge, nodeLink, sentence } from '../../parts/text.js';
import { html } from '../../vendor/lit-html/lit-html.js';

/** @param {App} app */
export function placementTab({ name }) {
  const show = (/** @type {Placement[]} */ nodes) =>
    table(nodes, [
      ['Node', (it) => nodeLink(it.node)],
      ['Eligible', (it) => (it.reasons.some(({ bars }) => bars) ? badge('no', 'bad') : badge('yes', 'good'))],
      ['Reasons', (it) => it.reasons.map(({ text }) => html`<p>${sentence(text)}</p>`)],
    ]);
  return panel('Nodes, best first', loaded(watch(url`/v1/apps/${name}/placement`, SLOW_POLL_MS), show));
}
