// An application's output, followed across moves.

import { current, replaceQuery } from '../../lib/address.js';
import { events, url } from '../../lib/api.js';
import { display, toArray } from '../../lib/bytes.js';
import { clipped, clock, number } from '../../lib/format.js';
import { POLL_MS, pause, redraw, subscribe } from '../../lib/live.js';
import { nodeName } from '../../lib/status.js';
import { loaded } from '../../parts/layout.js';
import { filter, toggle } from '../../parts/table.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

const MAX_LINES = 1000;
const MAX_LINE_CHARS = 4000;
/** The escape sequences with which programs colour their output or move the cursor, as `display` shows them. */
const COLOURS = /\\u\{1b\}\[[\d;?]*[A-Za-z]/g;

/** @typedef {{ node: string, text: string, atMs?: number, isNote?: boolean, isOpen?: boolean }} Line */
/** @typedef {{ node: string, text: Bytes, times_ms?: number[], note?: string }} Output */

/** @type {Line[] | undefined} */
let frozen;

/**
 * @param {string} name
 * @param {string[]} nodes Those that can be chosen.
 * @param {string} [preset] The node until one is chosen. By default, where the application runs.
 * @param {string[]} [services] Those of a stack.
 */
export function logsTab(name, nodes, preset, services = []) {
  const { query } = current();
  const node = query.get('node') ?? preset;
  const service = query.get('service');
  const chosen = (node ? url`&node=${node}` : '') + (service ? url`&service=${service}` : '');
  const path = url`/v1/apps/${name}/logs/watch?lines=${MAX_LINES}` + chosen;
  const live = subscribe(path, (/** @type {import('../../lib/live.js').Live<Line[]>} */ state, signal) => {
    frozen = undefined;
    return follow(path, state, signal);
  });
  frozen = query.has('paused') ? (frozen ?? live.data) : undefined;
  const wanted = (query.get('q') ?? '').toLowerCase();
  const show = (/** @type {Line[]} */ latest) => {
    const lines = (frozen ?? latest).filter((it) => it.text.toLowerCase().includes(wanted));
    const none = html`<p><small>No output${wanted && ' matches the filter'}.</small></p>`;
    const limit = html`<p><small>These are the latest ${number(MAX_LINES)} lines. For older ones: quorate app logs --lines</small></p>`;
    return html`<div class="log" tabindex="0" role="region" aria-label="Output">
      <div>${latest.length < MAX_LINES ? nothing : limit}${lines.length > 0 ? lines.map(line) : none}</div>
    </div>`;
  };
  const picked = (/** @type {{ target: HTMLSelectElement }} */ { target }) => replaceQuery({ node: target.value });
  const choice = html`<select aria-label="Node" @change=${picked}>
    ${preset ? nothing : html`<option value="">Where it runs</option>`}
    ${nodes.map((it) => html`<option value=${it} ?selected=${it === node}>${nodeName(it)}</option>`)}
  </select>`;
  const pickedService = (/** @type {{ target: HTMLSelectElement }} */ { target }) =>
    replaceQuery({ service: target.value });
  const serviceChoice = html`<select aria-label="Service" @change=${pickedService}>
    <option value="">All services</option>
    ${services.map((it) => html`<option value=${it} ?selected=${it === service}>${it}</option>`)}
  </select>`;
  return html`<div class="panel">
    <header>${filter('Filter lines')}${services.length > 1 ? serviceChoice : nothing}${nodes.length > 1 ? choice : nothing}${toggle('Pause', 'paused')}</header>
    ${loaded(live, show)}
  </div>`;
}

/**
 * Shows output that is not followed.
 * @param {Output[]} pieces
 * @param {string} label
 */
export function outputOf(pieces, label) {
  const lines = pieces.reduce(appended, []);
  if (lines.length === 0) return nothing;
  return html`<div class="log short" tabindex="0" role="region" aria-label=${label}><div>${lines.map(line)}</div></div>`;
}

/** @param {Line} line */
function line({ node, text, atMs, isNote }) {
  return html`<p><small>${atMs ? clock(atMs) : nothing} ${nodeName(node)}</small
    ><bdi class=${isNote ? 'note' : nothing}>${text}</bdi></p>`;
}

/**
 * @param {string} path
 * @param {import('../../lib/live.js').Live<Line[]>} state
 * @param {AbortSignal} signal
 */
async function follow(path, state, signal) {
  while (!signal.aborted) {
    // A new stream repeats the latest lines.
    /** @type {Line[]} */
    let lines = [];
    // A browser opens only six connections to a node, which hidden tabs must not use up.
    const hiding = new AbortController();
    const wanted = AbortSignal.any([signal, hiding.signal]);
    document.addEventListener('visibilitychange', () => document.hidden && hiding.abort(), { signal: wanted });
    try {
      for await (const output of document.hidden ? [] : events(path, wanted)) {
        lines = appended(lines, output);
        Object.assign(state, { data: lines, error: undefined });
        redraw();
      }
    } catch (error) {
      if (!wanted.aborted) state.error = /** @type {Error} */ (error);
      redraw();
    }
    hiding.abort();
    await pause(POLL_MS, signal);
  }
}

/**
 * @param {Line[]} before
 * @param {Output} output
 * @returns {Line[]}
 */
function appended(before, { node, text, times_ms = [], note }) {
  const lines = note ? [...before, { node, text: note, isNote: true }] : [...before];
  const decoded = typeof text === 'string' ? text : new TextDecoder().decode(toArray(text.hex));
  for (const [index, piece] of (decoded.match(/[^\n]*\n|[^\n]+/g) ?? []).entries()) {
    const last = lines.at(-1);
    const start = last?.isOpen && last.node === node ? lines.pop() : undefined;
    const shown = display(piece.replace(/\r*\n$/, '').replaceAll('\r', ' ')).replace(COLOURS, '');
    const whole = clipped((start?.text ?? '') + shown, MAX_LINE_CHARS);
    lines.push({ node, text: whole, atMs: start?.atMs ?? times_ms[index], isOpen: !piece.endsWith('\n') });
  }
  return lines.slice(-MAX_LINES);
}
