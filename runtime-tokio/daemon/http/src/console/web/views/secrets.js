// The secrets of applications. The node never sends their values.

import { removeSecret, setSecret } from '../actions/secrets.js';
import { watch } from '../lib/live.js';
import { button, empty, heading, loaded, needsLeader } from '../parts/layout.js';
import { pagedTable } from '../parts/table.js';
import { appLink, joined, nodeLink, time } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

const MAX_LISTED = 4;

/** @param {Context} context */
export function secretsView({ session, hasLeader }) {
  /** @type {import('../lib/live.js').Live<Secret[]> | undefined} */
  const live = hasLeader ? watch('/v1/secrets') : undefined;
  const known = live?.data;
  return html`${heading({
    title: 'Secrets',
    summary: 'Passwords and keys that applications receive. Their values are encrypted, and never shown.',
    actions: session.owner && known && button('New secret', () => setSecret(known), 'primary'),
  })}${live ? loaded(live, (it) => list(it, session.owner)) : needsLeader('Secrets cannot be listed or changed.')}`;
}

/**
 * @param {Secret[]} all
 * @param {boolean} mayAct
 */
function list(all, mayAct) {
  if (all.length === 0) return empty('There are no secrets.', 'quorate secret set SMTP_PASSWORD');
  const actions = (/** @type {Secret} */ { name, apps }) =>
    html`${apps.length > 0 ? nothing : button('Remove', () => removeSecret(name), 'danger')}
      ${button('Replace', () => setSecret(all, name))}`;
  return pagedTable({
    label: 'Filter by name or application',
    rows: all,
    text: (it) => [it.name, ...it.apps].join(' '),
    columns: [
      ['Secret', (it) => html`<code>${it.name}</code>`],
      ['Set', (it) => time(it.set_ms)],
      ['Used by', (it) => joined(it.apps, appLink, MAX_LISTED)],
      ['Readable on', (it) => joined(it.nodes, nodeLink, MAX_LISTED)],
      mayAct && ['Actions', actions],
    ],
  });
}
