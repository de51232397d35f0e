// The blocks that views are made of.

import { hasStatus } from '../lib/api.js';
import { capitalized } from '../lib/format.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { icon } from './icons.js';
import { sentence } from './text.js';
import { toast } from './toast.js';

/** @param {{ title: unknown, parent?: [string, string], state?: unknown, summary?: unknown, actions?: unknown }} parts */
export function heading({ title, parent, state, summary, actions }) {
  return html`<div class="heading">
    <div>
      ${parent ? html`<a class="parent" href=${parent[1]}>${parent[0]}</a>` : nothing}
      <div class="title"><h1>${title}</h1>${state}</div>
      ${summary ? html`<p class="quiet">${summary}</p>` : nothing}
    </div>
    <div class="actions">${actions || nothing}</div>
  </div>`;
}

/**
 * @param {string} title
 * @param {unknown} content
 * @param {unknown} [aside] Actions, or a remark.
 */
export function panel(title, content, aside) {
  return html`<section class="panel">
    <header><h2>${title}</h2><div class="actions">${aside || nothing}</div></header>
    ${content}
  </section>`;
}

/**
 * @param {Tone} tone
 * @param {unknown} content
 */
export function notice(tone, content) {
  return html`<div class="notice ${tone}">${icon(tone)}<div>${content}</div></div>`;
}

/**
 * @param {unknown} text
 * @param {string} [line] A command that helps.
 */
export function empty(text, line) {
  return html`<div class="empty"><p>${text}</p>${line ? command(line) : nothing}</div>`;
}

/** @param {[string, unknown][]} rows Those without a value are left out. */
export function facts(rows) {
  const shown = rows.filter(([, value]) => value !== undefined && value !== null && value !== false);
  return html`<dl class="facts">${shown.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** @param {{ label: string, value: unknown, note?: unknown, tone?: Tone, link?: string }[]} all */
export function tiles(all) {
  return html`<div class="tiles">${all.map(
    ({ label, value, note, tone, link }) => html`<div class="tile ${tone}">
      ${link ? html`<a href=${link}>${label}</a>` : html`<span>${label}</span>`}
      <strong>${value}</strong><small>${note}</small>
    </div>`,
  )}</div>`;
}

/**
 * @param {string} label
 * @param {{ label: string, link: string, isCurrent: boolean }[]} all
 */
export function tabs(label, all) {
  return html`<nav class="tabs" aria-label=${label}>
    ${all.map((it) => html`<a href=${it.link} aria-current=${it.isCurrent ? 'page' : nothing}>${it.label}</a>`)}
  </nav>`;
}

/**
 * @param {string} label
 * @param {() => unknown} action
 * @param {'primary' | 'danger' | ''} [kind]
 */
export function button(label, action, kind = '') {
  return html`<button type="button" class=${kind} @click=${action}>${label}</button>`;
}

/**
 * A command or a secret, to be copied. Browsers offer the clipboard only on loopback and over TLS.
 * @param {string} text
 */
export function command(text) {
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => toast('good', 'Copied.'),
      () => toast('bad', 'The browser refused to copy.'),
    );
  return html`<div class="command"><code>${text}</code>${navigator.clipboard ? button('Copy', copy) : nothing}</div>`;
}

/**
 * Shows live data once it has arrived. After an error the last data stays, marked as outdated.
 * @template T
 * @param {import('../lib/live.js').Live<T>} live
 * @param {(data: T) => unknown} show
 */
export function loaded({ data, error }, show) {
  if (data === undefined) {
    if (error) return notice('bad', sentence(capitalized(error.message)));
    return html`<p class="loading">Loading…</p>`;
  }
  // The frame already reports a node that does not respond.
  const isOutdated = error && !hasStatus(error, 0);
  return [isOutdated ? notice('warn', html`This may be outdated: ${sentence(error.message)}`) : nothing, show(data)];
}

/** @param {string} what */
export function needsLeader(what) {
  return notice('warn', html`The cluster has no leader. ${what} <a href="#/">See the cause</a>.`);
}
