// Restoring an application's data to a point in time, and its snapshots.

import { restore, snapshot } from '../../actions/apps.js';
import { replaceQuery } from '../../lib/address.js';
import { hasStatus, now, url } from '../../lib/api.js';
import { capitalized, clock, number, relative, size, utc } from '../../lib/format.js';
import { redraw, watch } from '../../lib/live.js';
import { button, empty, loaded, notice, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { NONE, sentence } from '../../parts/text.js';
import { html, nothing, svg } from '../../vendor/lit-html/lit-html.js';

const MINUTE_MS = 60_000;
/** @type {[string, number][]} */
const PRESETS = [
  ['1 minute ago', MINUTE_MS],
  ['5 minutes ago', 5 * MINUTE_MS],
  ['1 hour ago', 60 * MINUTE_MS],
  ['12 hours ago', 720 * MINUTE_MS],
];
const DEFAULT_AGE_MS = 5 * MINUTE_MS;
const MIN_SPAN_MS = 15 * MINUTE_MS;
const EVERYTHING = 'All databases';
const MAX_SNAPSHOTS = 20;
/** Each listing reads the snapshots' location, which may be a bucket. */
const SNAPSHOT_POLL_MS = 60_000;

/** The reason why the node cannot restore the time in the address. */
let refusal = { address: '', text: '' };
/** The timeline's ends, which stay put while the slider is dragged. */
let range = { startMs: 0, endMs: 0 };

/**
 * @param {App} app
 * @param {Context} context
 */
export function dataTab(app, context) {
  // The status of a stopped application lists no databases.
  const show = (/** @type {Reply<'showApp'>} */ { definition }) => {
    const names = app.databases?.map((it) => it.name) ?? Object.keys(definition.database ?? {});
    const hasFiles = Boolean(definition.files?.length || Object.keys(definition.volume ?? {}).length);
    if (names.length === 0 && !hasFiles) return empty('It has no replicated volume, database or files.');
    // Rows may refer to files, so those go back in time together.
    const parts = hasFiles || names.length === 1 ? [EVERYTHING] : [EVERYTHING, ...names];
    return [panel('Point-in-time restore', restoreForm(app, parts, context)), snapshots(app.name)];
  };
  return loaded(watch(url`/v1/apps/${app.name}/definition`), show);
}

/** @param {number} atMs */
function choose(atMs) {
  replaceQuery({ at: utc(atMs).replace(' ', 'T') });
}

/** @param {string | null} text A time in UTC, without its zone. */
function parseTime(text) {
  return /^\d{4}-\d\d-\d\dT/.test(text ?? '') ? Date.parse(`${text}Z`) : Number.NaN;
}

/**
 * @param {App} app
 * @param {string[]} parts What can be restored.
 * @param {Context} context
 */
function restoreForm({ name, moves = [] }, parts, { query }) {
  const atMs = parseTime(query.get('at')) || now() - DEFAULT_AGE_MS;
  if (!query.has('at')) choose(atMs);
  const part = parts.find((it) => it === query.get('database')) ?? parts[0];
  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const address = location.hash;
    const attempt = restore(name, part === EVERYTHING ? undefined : part, atMs);
    refusal = {
      address,
      text: await attempt.then(
        () => '',
        (error) => capitalized(error.message),
      ),
    };
    redraw();
  };
  const typed = (/** @type {{ target: HTMLInputElement }} */ { target }) =>
    target.value && replaceQuery({ at: target.value });
  const picked = (/** @type {{ target: HTMLSelectElement }} */ { target }) => replaceQuery({ database: target.value });
  const choice = html`<label class="field"><span>Database</span><select @change=${picked}>
    ${parts.map((it) => html`<option ?selected=${it === part}>${it}</option>`)}
  </select></label>`;
  return html`<form class="padded" @submit=${submit}>
    ${timeline(atMs, moves)}
    <div class="actions">${PRESETS.map(([label, ageMs]) => button(label, () => choose(now() - ageMs)))}</div>
    <div class="row">
      ${parts.length > 1 ? choice : nothing}
      <label class="field"><span>Time (UTC)</span>
        <input type="datetime-local" step="1" required .value=${utc(atMs).replace(' ', 'T')} @change=${typed}>
      </label>
      <button class="primary">Review restore</button>
    </div>
    <div role="alert">${refusal.text && refusal.address === location.hash ? notice('bad', sentence(refusal.text)) : nothing}</div>
  </form>`;
}

/**
 * @param {number} atMs
 * @param {Move[]} moves
 */
function timeline(atMs, moves) {
  const isDragged = document.activeElement?.matches('.timeline input');
  if (!isDragged) {
    const endMs = now();
    range = { startMs: endMs - Math.max(MIN_SPAN_MS, 2 * (endMs - atMs)), endMs };
  }
  const { startMs, endMs } = range;
  const mark = (/** @type {Move} */ it) => {
    const x = `${(100 * (it.at_ms - startMs)) / (endMs - startMs)}%`;
    return svg`<circle cx=${x} cy="6" r="4"><title>${it.kind} at ${clock(it.at_ms)} UTC</title></circle>`;
  };
  const seconds = (/** @type {number} */ ms) => Math.floor(ms / 1000);
  const slid = (/** @type {{ target: HTMLInputElement }} */ { target }) => choose(target.valueAsNumber * 1000);
  return html`<div class="timeline">
    <p><b>${relative(atMs)}</b> <small>Dots mark starts and moves.</small></p>
    <svg aria-hidden="true">${moves.filter((it) => it.at_ms >= startMs).map(mark)}</svg>
    <input type="range" aria-label="Timeline" aria-valuetext="${utc(atMs)} UTC" min=${seconds(startMs)}
      max=${seconds(endMs)} .value=${String(seconds(atMs))} @input=${slid}>
    <p><small>${relative(startMs)}</small><small>now</small></p>
  </div>`;
}

/** @param {string} name */
function snapshots(name) {
  /** @type {import('../../lib/live.js').Live<Snapshots>} */
  const live = watch(url`/v1/apps/${name}/snapshots`, SNAPSHOT_POLL_MS);
  if (!live.data && hasStatus(live.error, 409)) return panel('Snapshots', empty(sentence(live.error.message)));
  const show = (/** @type {Snapshots} */ { snapshots, damaged, location }) => {
    const latest = snapshots.toSorted((a, b) => b.created_ms - a.created_ms).slice(0, MAX_SNAPSHOTS);
    return html`${damaged.map((it) => notice('bad', `Damaged: ${it}`))}
      ${table(latest, [
        ['Taken (UTC)', (it) => utc(it.created_ms)],
        ['Size', (it) => size(it.bytes)],
        [
          'Increments',
          (it) => (it.increments ? `${number(it.increments.count)}, until ${utc(it.increments.until_ms)}` : NONE),
        ],
        ['Id', (it) => html`<code>${it.id}</code>`],
      ])}
      <p class="padded quiet"><span>${latest.length} of ${snapshots.length} in <code>${location}</code>. To restore one, use
        <code>quorate backup restore --app</code>.</span></p>`;
  };
  return panel('Snapshots', loaded(live, show), live.data && button('Take snapshot', () => snapshot(name)));
}
