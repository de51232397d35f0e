// An application's output, followed across moves, or the requests that the ingresses have served for it.

import { current, replaceQuery } from '../../lib/address.js';
import { events, url } from '../../lib/api.js';
import { display, toArray } from '../../lib/bytes.js';
import { clipped, clock, duration, number, size } from '../../lib/format.js';
import { POLL_MS, pause, redraw, subscribe } from '../../lib/live.js';
import { nodeName } from '../../lib/status.js';
import { loaded } from '../../parts/layout.js';
import { filter, toggle } from '../../parts/table.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

const MAX_LINES = 1000;
const MAX_LINE_CHARS = 4000;
const LOGS = [
  ['', 'Output'],
  ['access', 'Access log'],
];
/** The escape sequences with which programs colour their output or move the cursor, as `display` shows them. */
const COLOURS = /\\u\{1b\}\[[\d;?]*[A-Za-z]/g;

/** @typedef {{ node: string, text: string, atMs?: number, tone?: Tone, isOpen?: boolean }} Line */
/** @typedef {Reply<'appLogs'>[number]} Output */

/** @type {Line[] | undefined} */
let frozen;

/**
 * @typedef {object} Choices
 * @property {string[]} [nodes]
 * @property {string} [preset] The node until one is chosen. By default, where the application runs.
 * @property {string[]} [services] Those of a stack.
 * @property {boolean} [hasAccessLog]
 */

/**
 * @param {string} name
 * @param {Choices} choices
 */
export function logsTab(name, { nodes = [], preset, services = [], hasAccessLog = false }) {
  const { query } = current();
  const isAccess = hasAccessLog && query.get('log') === 'access';
  const node = query.get('node') || (isAccess ? '' : (preset ?? ''));
  const service = isAccess ? '' : (query.get('service') ?? '');
  const chosen = (node ? url`&node=${node}` : '') + (service ? url`&service=${service}` : '');
  const path = url`/v1/apps/${name}/${isAccess ? 'access-log' : 'logs'}/watch?lines=${MAX_LINES}` + chosen;
  const live = subscribe(path, (/** @type {import('../../lib/live.js').Live<Line[]>} */ state, signal) => {
    frozen = undefined;
    // The stream of an empty access log sends nothing.
    if (isAccess) state.data = [];
    return follow(path, isAccess ? withRequest : appended, state, signal);
  });
  frozen = query.has('paused') ? (frozen ?? live.data) : undefined;
  const wanted = (query.get('q') ?? '').toLowerCase();
  const show = (/** @type {Line[]} */ latest) => {
    const lines = (frozen ?? latest).filter((it) => it.text.toLowerCase().includes(wanted));
    const none = html`<p><small>No ${isAccess ? 'request' : 'output'}${wanted ? ' matches the filter' : ' yet'}.</small></p>`;
    const older = `quorate app logs ${isAccess ? '--access ' : ''}--lines`;
    const limit = html`<p><small>These are the latest ${number(MAX_LINES)} lines. For older ones: ${older}</small></p>`;
    return html`<div class="log" tabindex="0" role="region" aria-label=${isAccess ? 'Access log' : 'Output'}>
      <div>${latest.length < MAX_LINES ? nothing : limit}${lines.length > 0 ? lines.map(line) : none}</div>
    </div>`;
  };
  const anyNode = isAccess ? [['', 'All ingresses']] : preset ? [] : [['', 'Where it runs']];
  return html`<div class="panel">
    <header>
      ${filter('Filter lines')}
      ${hasAccessLog ? choice('Log', 'log', isAccess ? 'access' : '', LOGS) : nothing}
      ${services.length > 1 && !isAccess ? choice('Service', 'service', service, [['', 'All services'], ...services.map((it) => [it, it])]) : nothing}
      ${nodes.length > 1 ? choice('Node', 'node', node, [...anyNode, ...nodes.map((it) => [it, nodeName(it)])]) : nothing}
      ${toggle('Pause', 'paused')}
    </header>
    ${loaded(live, show)}
  </div>`;
}

/**
 * A choice for a parameter of the address.
 * @param {string} label
 * @param {string} parameter
 * @param {string} value
 * @param {string[][]} options Each value with its label.
 */
function choice(label, parameter, value, options) {
  const picked = (/** @type {{ target: HTMLSelectElement }} */ { target }) =>
    // The nodes that run an application need not be its ingresses.
    replaceQuery({ node: parameter === 'log' ? '' : (current().query.get('node') ?? ''), [parameter]: target.value });
  return html`<select aria-label=${label} @change=${picked}>
    ${options.map(([id, text]) => html`<option value=${id} .selected=${id === value}>${text}</option>`)}
  </select>`;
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
function line({ node, text, atMs, tone }) {
  return html`<p><small>${atMs ? clock(atMs) : nothing} ${nodeName(node)}</small
    ><bdi class=${tone ?? nothing}>${text}</bdi></p>`;
}

/**
 * @param {string} path
 * @param {(before: Line[], document: any) => Line[]} add
 * @param {import('../../lib/live.js').Live<Line[]>} state
 * @param {AbortSignal} signal
 */
async function follow(path, add, state, signal) {
  while (!signal.aborted) {
    // A new stream repeats the latest lines.
    /** @type {Line[]} */
    let lines = [];
    // A browser opens only six connections to a node, which hidden tabs must not use up.
    const hiding = new AbortController();
    const wanted = AbortSignal.any([signal, hiding.signal]);
    document.addEventListener('visibilitychange', () => document.hidden && hiding.abort(), { signal: wanted });
    try {
      for await (const item of document.hidden ? [] : events(path, wanted)) {
        lines = add(lines, item);
        Object.assign(state, { data: lines, error: undefined });
        redraw();
      }
    } catch (error) {
      // Without a line there is nothing to show as outdated.
      if (!wanted.aborted) Object.assign(state, { data: state.data?.length ? state.data : undefined, error });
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
  /** @type {Line[]} */
  const lines = note ? [...before, { node, text: note, tone: 'warn' }] : [...before];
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

/**
 * @param {Line[]} before
 * @param {Access | AccessGap} entry
 * @returns {Line[]}
 */
function withRequest(before, entry) {
  const kept = before.slice(1 - MAX_LINES);
  if ('note' in entry) return [...kept, { node: entry.node, text: entry.note, tone: 'warn' }];
  const { node, time_ms, status, method, host, path, duration_us, bytes, client, grpc_status, error, user_agent } =
    entry;
  const parts = [
    `${status} ${method} ${host}${path}`,
    duration(duration_us / 1000),
    size(bytes),
    client,
    grpc_status !== undefined && `gRPC status ${grpc_status}`,
    error,
    user_agent,
  ];
  const text = clipped(display(parts.filter(Boolean).join('  ')), MAX_LINE_CHARS);
  const tone = status >= 500 ? 'bad' : status >= 400 || grpc_status || error ? 'warn' : undefined;
  return [...kept, { node, text, atMs: time_ms, tone }];
}
