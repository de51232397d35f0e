// Small inline elements. Templates bind their values as text, so nothing that users write becomes markup.

import { href } from '../lib/address.js';
import { IS_SECONDARY } from '../lib/api.js';
import { blobSize, display } from '../lib/bytes.js';
import { clipped, relative, size, utc } from '../lib/format.js';
import { nodeName } from '../lib/status.js';
import { html } from '../vendor/lit-html/lit-html.js';

/** @type {[Tone, string[]][]} */
const TONES = [
  ['good', ['healthy', 'up', 'ready', 'passing', 'writes', 'in_sync', 'succeeded', 'connected', 'owns', 'follows']],
  ['good', ['success', 'completed', 'repaired']],
  ['warn', ['degraded', 'partly', 'starting', 'waiting', 'stopping', 'pausing', 'behind', 'warning', 'disconnected']],
  ['warn', ['cordoned', 'draining', 'drained', 'gives', 'wants', 'elected', 'conflict', 'paused', 'trial']],
  ['warn', ['interrupted', 'partitioned', 'restarting', 'unhealthy']],
  ['bad', ['failing', 'failed', 'unplaced', 'unreachable', 'critical', 'forked', 'revoked', 'refused']],
  ['bad', ['rolled_back', 'halted', 'not_fetched', 'wrong_hash', 'not_started', 'timed_out', 'quarantined']],
];
/** The words that the command line prints for these states. */
const LABELS = new Map([
  ['standing_by', 'standby'],
  ['writes', 'primary'],
  ['owns', 'primary'],
  ['follows', 'standby'],
  ['witnesses', 'witness'],
  ['trial', 'on trial'],
]);
/** A quoted word, or a suggested command, which runs to the end of its clause. */
const CODE = /`([^`]+)`|(?<=: )(quorate [^;,()`]+)/;

export const NONE = html`<span class="quiet">–</span>`;

/**
 * @param {string} state
 * @returns {Tone}
 */
export function toneOf(state) {
  return TONES.find(([, states]) => states.includes(state))?.[0] ?? 'idle';
}

/** @param {string} state */
export function badge(state, tone = toneOf(state)) {
  return html`<span class="badge ${tone}">${LABELS.get(state) ?? state.replaceAll('_', ' ')}</span>`;
}

/** @param {string[]} all */
export function tags(all) {
  if (all.length === 0) return NONE;
  return html`<span class="tags">${all.map((it) => html`<span class="tag">${display(it)}</span> `)}</span>`;
}

/**
 * Shows a message of the node in its own words, with its commands set as code.
 * @param {string} text
 */
export function sentence(text) {
  // `split` inserts both groups after each piece of plain text.
  const parts = display(text).split(CODE);
  return parts.map((part, index) => (index % 3 === 0 || !part ? part : html`<code>${part}</code>`));
}

/** @param {number} atMs */
export function time(atMs) {
  return html`<time datetime=${new Date(atMs).toISOString()} title="${utc(atMs)} UTC">${relative(atMs)}</time>`;
}

/** @param {string} id */
export function nodeLink(id) {
  if (IS_SECONDARY) return nodeName(id);
  return html`<a href=${href(['nodes', id])}>${nodeName(id)}</a>`;
}

/** @param {string} name */
export function appLink(name) {
  return html`<a href=${href(['apps', name])}>${name}</a>`;
}

/**
 * @template T
 * @param {T[]} items
 * @param {(item: T) => unknown} show
 * @param {number} [most]
 */
export function joined(items, show, most = items.length) {
  if (items.length === 0) return NONE;
  const rest = items.length > most ? ` and ${items.length - most} more` : '';
  return [items.slice(0, most).map((item, index) => [index > 0 ? ', ' : '', show(item)]), rest];
}

/**
 * @param {StoreValue} value
 * @param {number} maxChars
 * @returns {string}
 */
export function valueText(value, maxChars) {
  const bytes = blobSize(value);
  if (bytes !== undefined) return `(a blob of ${size(bytes)})`;
  if (typeof value === 'number') return String(value);
  if (Array.isArray(value)) {
    const members = value.slice(0, maxChars).map((it) => valueText(it, maxChars));
    return clipped(members.join(', '), maxChars);
  }
  // One more than is shown, so that the ellipsis appears.
  const enough = maxChars + 1;
  const start = typeof value === 'string' ? value.slice(0, enough) : { hex: value.hex.slice(0, 2 * enough) };
  return clipped(display(start), maxChars);
}
