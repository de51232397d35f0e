// An application's deploys, and the versions to which it can return.

import { rollBackTo } from '../../actions/definition.js';
import { url } from '../../lib/api.js';
import { watch } from '../../lib/live.js';
import { button, empty, loaded, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { badge, NONE, time } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

/** @param {App} app */
export function deploysTab({ name }) {
  const show = (/** @type {Reply<'listDeploys'>} */ { deploys }) =>
    deploys.length > 0 ? history(deploys) : empty('Its next change begins the history.', 'quorate deploy');
  return panel('Deploys', loaded(watch(url`/v1/apps/${name}/deploys`), show));
}

/** @param {Deploy[]} deploys */
function history(deploys) {
  return table(deploys, [
    ['Number', (it) => html`${it.number} ${it.current ? badge('current', 'good') : nothing}`],
    ['Requested', (it) => time(it.requested_ms)],
    ['Command', (it) => it.kind],
    ['By', (it) => it.author || NONE],
    ['Commit', (it) => abbreviated(it.commit)],
    ['Program', (it) => abbreviated(it.artifact ?? it.image)],
    ['Result', result],
    ['Actions', (it) => (it.can_roll_back && !it.current ? button('Return to this', () => rollBackTo(it)) : NONE)],
  ]);
}

/** @param {Deploy} deploy */
function result({ phase, step, failure }) {
  return html`${badge(step ?? phase, step ? 'warn' : undefined)}${failure ? html`<br><small>${failure.why}</small>` : nothing}`;
}

/** @param {string | null} text */
function abbreviated(text) {
  return text ? html`<code title=${text}>${text.replace(/([0-9a-f]{12})[0-9a-f]{28,}/, '$1')}</code>` : NONE;
}
