// The tree of keys that the registry and the stores share. The address has the folder as `prefix`, or one `key`.

import { createKey } from '../../actions/keys.js';
import { changed, href } from '../../lib/address.js';
import { fromHex, toHex } from '../../lib/bytes.js';
import { poll } from '../../lib/live.js';
import { ancestors, listLevel } from '../../lib/tree.js';
import { icon } from '../../parts/icons.js';
import { button, empty, loaded } from '../../parts/layout.js';
import { filter, pager, table, toggle } from '../../parts/table.js';
import { valueText } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

/** A page of folders takes several requests. */
const LIST_POLL_MS = 10_000;
const MAX_NAME_CHARS = 120;

/** @typedef {import('../../actions/keys.js').KeySpace} KeySpace */

/**
 * Returns the bytes that the address has as `NAME` or `NAME_hex`, in hexadecimal.
 * @param {URLSearchParams} query
 * @param {string} name
 */
export function hexParameter(query, name) {
  return query.get(`${name}_hex`)?.match(/^([0-9a-f]{2})*/)?.[0] ?? toHex(query.get(name) ?? '');
}

/**
 * @param {KeySpace} space
 * @param {'prefix' | 'key'} name
 * @param {string} hex
 */
function link(space, name, hex) {
  const bytes = fromHex(hex);
  return href(space.address, typeof bytes === 'string' ? { [name]: bytes } : { [`${name}_hex`]: hex });
}

/** @param {string} hex */
function label(hex) {
  return html`<bdi>${valueText(fromHex(hex), MAX_NAME_CHARS)}</bdi>`;
}

/**
 * The links to the folders above a key or a prefix.
 * @param {KeySpace} space
 * @param {string} hex
 */
export function trail(space, hex) {
  const folders = ancestors(hex);
  const rest = hex.slice(folders.at(-1)?.length);
  const step = (/** @type {string} */ folder, /** @type {number} */ index) =>
    html`<a href=${link(space, 'prefix', folder)}>${label(folder.slice(folders[index - 1]?.length))}</a>`;
  return html`<nav class="trail" aria-label="Folders">
    <a href=${href(space.address)}>All keys</a>${folders.map(step)}${rest ? label(rest) : nothing}
  </nav>`;
}

/**
 * @template {{ key: Bytes }} T
 * @param {KeySpace} space
 * @param {{ query: URLSearchParams, mayWrite: boolean, options?: string }} view `options` ends with `&`.
 * @param {import('../../parts/table.js').Column<T>[]} columns
 */
export function keyBrowser(space, { query, mayWrite, options = '' }, columns) {
  const folder = hexParameter(query, 'prefix');
  const typed = query.get('q') ?? '';
  const after = query.get('after')?.match(/^([0-9a-f]{2})*/)?.[0] ?? '';
  const range = { prefix: folder + toHex(typed), after, isFlat: query.has('flat') };
  const listing = `${space.path}/keys?${options}`;
  /** @typedef {import('../../lib/tree.js').Entry<T>} Entry */
  const name = (/** @type {Entry} */ { hex, item }) =>
    html`<a class="key" href=${link(space, item ? 'key' : 'prefix', hex)}
      >${item ? nothing : icon('folder')}${label(hex.slice(folder.length) || hex)}</a>`;
  /** @type {import('../../parts/table.js').Column<Entry>[]} */
  const cells = columns.map(([heading, cell]) => [heading, ({ item }) => item && cell(item)]);
  const show = (/** @type {{ entries: Entry[], next: string }} */ { entries, next }) => [
    entries.length > 0 ? table(entries, [['Key', name], ...cells]) : empty('There are no keys here.'),
    pager('', [
      ['First', after !== '' && changed({ after: '' })],
      ['Next', next !== '' && changed({ after: next })],
    ]),
  ];
  const live = poll(listing + JSON.stringify(range), (signal) => listLevel(listing, range, signal), LIST_POLL_MS);
  return html`${trail(space, folder)}<div class="panel">
    <header>
      ${filter('Keys that begin with')}${toggle('Flat list', 'flat')}
      <div class="actions">${mayWrite ? button('New key', () => createKey(space, folder), 'primary') : nothing}</div>
    </header>
    ${loaded(/** @type {import('../../lib/live.js').Live<any>} */ (live), show)}
  </div>`;
}
