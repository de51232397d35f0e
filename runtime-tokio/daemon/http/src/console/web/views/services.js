// The service catalogue.

import { href } from '../lib/address.js';
import { watch } from '../lib/live.js';
import { empty, heading, loaded, needsLeader } from '../parts/layout.js';
import { pagedTable } from '../parts/table.js';
import { badge, tags } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

export const OUTDATED = 'This is the last known state, so a passing instance may be dead.';

/** @param {Context} context */
export function servicesView({ hasLeader }) {
  return html`${heading({ title: 'Services', summary: 'What programs can find through DNS and the API.' })}
    ${hasLeader ? nothing : needsLeader(OUTDATED)}
    ${loaded(watch('/v1/services'), list)}`;
}

/** @param {Reply<'listServices'>} catalogue */
function list({ services }) {
  if (services.length === 0) return empty('No service is registered.', 'quorate service register postgres --port 5432');
  const state = (/** @type {Service} */ it) =>
    it.well === it.instances ? 'passing' : it.well > 0 ? 'warning' : 'critical';
  /** @type {import('../lib/live.js').Live<Reply<'searchInstances'>>} */
  const live = watch('/v1/services/instances?all=true');
  const instances = live.data?.instances ?? [];
  const metadata = (/** @type {Service} */ { service }) =>
    instances.filter((it) => it.service === service).flatMap((it) => Object.entries(it.meta));
  return pagedTable({
    label: 'Filter by name, tag or metadata',
    rows: services.toSorted((a, b) => Number(a.well === a.instances) - Number(b.well === b.instances)),
    text: (it) => [it.service, state(it), ...it.tags, ...metadata(it).map((pair) => pair.join('='))].join(' '),
    columns: [
      ['Service', (it) => html`<a href=${href(['services', it.service])}>${it.service}</a>`],
      ['State', (it) => badge(state(it))],
      ['Healthy instances', (it) => `${it.well} of ${it.instances}`],
      ['Tags', (it) => tags(it.tags)],
    ],
  });
}
