// The audit log, newest first. The node filters it.

import { changed } from '../lib/address.js';
import { display } from '../lib/bytes.js';
import { utc } from '../lib/format.js';
import { SLOW_POLL_MS, watch } from '../lib/live.js';
import { nodeName } from '../lib/status.js';
import { empty, heading, loaded } from '../parts/layout.js';
import { filter, pager, table, toggle } from '../parts/table.js';
import { badge, nodeLink } from '../parts/text.js';
import { html } from '../vendor/lit-html/lit-html.js';

const PAGE_RECORDS = 50;
const FILTERS = ['action', 'subject', 'actor'];

/** @param {Context} context */
export function auditView({ query }) {
  const wanted = new URLSearchParams([...query].filter(([name]) => FILTERS.includes(name)));
  const after = query.get('after');
  // One more than a page: it is the newest record of the next one.
  wanted.set('limit', String(PAGE_RECORDS + 1));
  if (query.has('failed')) wanted.set('failed', 'true');
  if (after) wanted.set('until_ms', after);
  const show = (/** @type {AuditRecord[]} */ records) => {
    if (records.length === 0) return empty('No record matches.');
    const rows = table(records.slice(-PAGE_RECORDS).reverse(), [
      ['Time (UTC)', (it) => html`<time>${utc(it.at_ms)}</time>`],
      ['Action', (it) => it.action],
      ['Subject', auditSubject],
      ['Actor', (it) => html`${display(it.actor)} <small>via ${it.source}</small>`],
      ['Node', (it) => nodeLink(it.node)],
      ['Outcome', (it) => badge(it.outcome)],
    ]);
    const links = pager('', [
      ['Newest', after !== null && changed({ after: '' })],
      ['Older', records.length > PAGE_RECORDS && changed({ after: String(records[0].at_ms) })],
    ]);
    return [rows, links];
  };
  return html`${heading({ title: 'Audit log', summary: 'Who changed what on any member, and elections and failovers.' })}
    <div class="panel">
      <header>${FILTERS.map((it) => filter(`Filter by ${it}`, it))}${toggle('Only failures', 'failed')}</header>
      ${loaded(watch(`/v1/audit?${wanted}`, SLOW_POLL_MS), show)}
    </div>`;
}

/** @param {AuditRecord} record */
export function auditSubject({ subject }) {
  return display(subject).replace(/\b[0-9a-f]{64}\b/g, nodeName);
}
