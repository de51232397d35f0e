// Tables, and long lists with a filter and pages. On a phone each row becomes a card.

import { changed, current, replaceQuery } from '../lib/address.js';
import { number, words } from '../lib/format.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { empty } from './layout.js';

const PAGE_ROWS = 25;
const EXCERPT_ROWS = 20;

/**
 * A column's heading and cell. The first column names the row, and one named `Actions` has no visible heading.
 * @template T
 * @typedef {[string, (row: T) => unknown]} Column
 */

/**
 * @template T
 * @param {T[]} rows
 * @param {(Column<T> | false)[]} all
 */
export function table(rows, all) {
  const columns = all.filter((it) => it !== false);
  const head = (/** @type {Column<T>} */ [name]) =>
    html`<th scope="col"><span class=${name === 'Actions' ? 'spoken' : nothing}>${name}</span></th>`;
  const cells = (/** @type {T} */ row) =>
    columns.map(([name, cell], index) => {
      if (index === 0) return html`<th scope="row">${cell(row)}</th>`;
      const content = cell(row);
      return html`<td data-label=${name} class=${content ? nothing : 'blank'}><div>${content || nothing}</div></td>`;
    });
  return html`<table>
    <thead><tr>${columns.map(head)}</tr></thead>
    <tbody>${rows.map((row) => html`<tr>${cells(row)}</tr>`)}</tbody>
  </table>`;
}

/**
 * An input for a parameter of the address. The key `/` focuses the first one of a view.
 * @param {string} label
 * @param {string} [parameter]
 */
export function filter(label, parameter = 'q') {
  const change = (/** @type {{ target: HTMLInputElement }} */ { target }) =>
    replaceQuery({ [parameter]: target.value, page: '', after: '' });
  return html`<input type="search" aria-label=${label} placeholder=${label} autocapitalize="off" spellcheck="false"
    .value=${current().query.get(parameter) ?? ''} @input=${change}>`;
}

/**
 * @param {string} label
 * @param {string} parameter
 */
export function toggle(label, parameter) {
  const change = (/** @type {{ target: HTMLInputElement }} */ { target }) =>
    replaceQuery({ [parameter]: target.checked ? 'yes' : '', page: '', after: '' });
  return html`<label class="toggle">
    <input type="checkbox" .checked=${current().query.has(parameter)} @change=${change}>${label}
  </label>`;
}

/**
 * @param {unknown} position
 * @param {[string, string | false][]} links Those without an address are left out.
 */
export function pager(position, links) {
  if (!links.some(([, link]) => link)) return nothing;
  return html`<nav class="pager" aria-label="Pages"><span class="quiet">${position}</span>
    ${links.map(([label, link]) => (link ? html`<a class="button" href=${link}>${label}</a>` : nothing))}
  </nav>`;
}

/**
 * Returns the rows whose `text` contains every word of the filter.
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string} text
 */
function matching(rows, text) {
  const wanted = words((current().query.get('q') ?? '').toLowerCase());
  return rows.filter((row) => wanted.every((word) => text(row).toLowerCase().includes(word)));
}

/**
 * A table that shows one page of the rows that match the filter.
 * @template T
 * @param {{ label: string, rows: T[], text: (row: T) => string, columns: (Column<T> | false)[] }} list
 */
export function pagedTable({ label, rows, text, columns }) {
  const { query } = current();
  const matches = matching(rows, text);
  const pages = Math.ceil(matches.length / PAGE_ROWS);
  const page = Math.max(1, Math.min(Number.parseInt(query.get('page') ?? '', 10) || 1, pages));
  const first = (page - 1) * PAGE_ROWS;
  const shown = matches.slice(first, first + PAGE_ROWS);
  return html`<div class="panel">
    <header>${filter(label)}</header>
    ${shown.length > 0 ? table(shown, columns) : empty('Nothing matches the filter.')}
    ${pager(`${first + 1}–${first + shown.length} of ${number(matches.length)}`, [
      ['Previous', page > 1 && changed({ page: String(page - 1) })],
      ['Next', page < pages && changed({ page: String(page + 1) })],
    ])}
  </div>`;
}

/**
 * The first rows that match the filter, for a view whose tables share one.
 * @template T
 * @param {{ rows: T[], text: (row: T) => string, columns: (Column<T> | false)[] }} list
 */
export function excerpt({ rows, text, columns }) {
  const matches = matching(rows, text);
  if (matches.length === 0) return empty('Nothing matches the filter.');
  const more = matches.length - EXCERPT_ROWS;
  return [
    table(matches.slice(0, EXCERPT_ROWS), columns),
    more > 0 ? footnote(`${number(more)} more: use the filter.`) : nothing,
  ];
}

/** @param {unknown} text */
export function footnote(text) {
  return html`<p class="footnote">${text}</p>`;
}
