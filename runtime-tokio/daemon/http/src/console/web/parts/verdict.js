// The node's verdict, with its causes.

import { changed } from '../lib/address.js';
import { capitalized, counted } from '../lib/format.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { icon } from './icons.js';
import { loaded } from './layout.js';
import { appLink, joined, sentence, toneOf } from './text.js';

const MAX_NAMED_APPS = 5;
/** The commands that say more about a check than `quorate status` does. */
const DETAILS = new Map([
  ['log', 'sync'],
  ['waiting', 'sync'],
  ['peers', 'peers'],
  ['clock', 'peers'],
  ['apps', 'app status'],
  ['rollout', 'rollout status'],
  ['mirrors', 'mirror list'],
  ['room', 'gc plan'],
]);

/**
 * @param {Health} health
 * @param {import('../lib/live.js').Live<Check[]>} [all] Shown in place of the problems.
 */
export function verdict({ verdict, problems, apps }, all) {
  const failed = problems.filter((it) => !it.ok).length;
  const counts = [
    failed > 0 && counted(failed, 'failed check'),
    problems.length > failed && counted(problems.length - failed, 'warning'),
  ];
  const otherwise = verdict === 'unknown' ? 'This is the last state that the node reported' : 'All checks pass';
  const broken = apps.filter((it) => toneOf(it.state) === 'bad').map((it) => it.name);
  return html`<section class="hero ${toneOf(verdict)}">
    <header>
      ${icon(toneOf(verdict))}
      <div aria-live="polite">
        <h1>${capitalized(verdict)}</h1><p>${counts.filter(Boolean).join(', ') || otherwise}</p>
      </div>
      <a href=${changed({ checks: all ? '' : 'all' })}>${all ? 'Only problems' : 'All checks'}</a>
    </header>
    ${all ? loaded(all, checks) : checks(problems)}
    ${broken.length > 0 ? html`<p class="next">Open ${joined(broken, appLink, MAX_NAMED_APPS)}</p>` : nothing}
  </section>`;
}

/** @param {Check[]} all */
function checks(all) {
  const tone = (/** @type {Check} */ it) => (it.ok ? (it.warning ? 'warn' : 'good') : 'bad');
  if (all.length === 0) return nothing;
  return html`<ul class="checks">${all.map(
    (it) =>
      html`<li><b class=${tone(it)}>${icon(tone(it))}${it.check}</b><span>${sentence(it.finding)}</span>${hint(it)}</li>`,
  )}</ul>`;
}

/** @param {Check} check */
function hint({ check, ok, warning, finding }) {
  if ((ok && !warning) || finding.includes('quorate ')) return nothing;
  return html`<small>See <code>quorate ${DETAILS.get(check) ?? 'status'}</code></small>`;
}
