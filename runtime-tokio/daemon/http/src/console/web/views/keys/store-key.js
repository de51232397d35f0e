// One key of a store, with its conflicting values and its history.

import { keepValue } from '../../actions/keys.js';
import { get, parse, read } from '../../lib/api.js';
import { blobSize } from '../../lib/bytes.js';
import { poll, watch } from '../../lib/live.js';
import { button, loaded, notice, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { NONE, nodeLink, time, valueText } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';
import { trail } from './browser.js';
import { MAX_CELL_CHARS, valuePanel } from './value.js';

const MAX_WRITES = 20;

/** @typedef {import('../../actions/keys.js').KeySpace} KeySpace */

/** @type {import('../../parts/table.js').Column<StoreWrite>[]} */
const WRITE_COLUMNS = [
  ['Written', (it) => time(it.written_ms)],
  ['By', (it) => nodeLink(it.author)],
  ['Change', (it) => it.change.replaceAll('_', ' ')],
  ['Value', (it) => (it.value == null ? NONE : html`<code>${valueText(it.value, MAX_CELL_CHARS)}</code>`)],
];

/**
 * @param {KeySpace} space
 * @param {string} hex
 * @param {boolean} mayWrite
 */
export function storeKey(space, hex, mayWrite) {
  const live = poll(`${space.path} ${hex}`, (signal) => load(space, hex, signal));
  /** @type {import('../../lib/live.js').Live<Reply<'historyByQuery'>>} */
  const history = watch(`${space.path}/history?key_hex=${hex}&limit=${MAX_WRITES}`);
  return html`${trail(space, hex)}
    ${loaded(live, ({ item, version, heads }) => [
      item.conflict ? conflict(space, version, heads, mayWrite) : nothing,
      valuePanel(space, version, item, mayWrite),
    ])}
    ${panel(
      'History',
      loaded(history, ({ items }) => table(items.toReversed(), WRITE_COLUMNS)),
    )}`;
}

/**
 * The tag is read first, so that a choice among newer values than it covers is refused.
 * @param {KeySpace} space
 * @param {string} hex
 * @param {AbortSignal} signal
 */
async function load(space, hex, signal) {
  const response = await read(`${space.path}/key?key_hex=${hex}`, signal);
  // Proxies that compress change the standard ETag.
  const tag = (response.headers.get('quorate-etag') ?? '').replaceAll('"', '');
  /** @type {StoreKey} */
  const item = await parse(response);
  /** @type {Reply<'headsByQuery'>} */
  const { items: heads } = item.conflict ? await get(`${space.path}/heads?key_hex=${hex}`, signal) : { items: [] };
  return { item, version: { hex, tag }, heads };
}

/**
 * @param {KeySpace} space
 * @param {import('../../actions/keys.js').Version} version
 * @param {StoreWrite[]} heads
 * @param {boolean} mayWrite
 */
function conflict(space, version, heads, mayWrite) {
  const keep = (/** @type {StoreWrite} */ { change, value }) =>
    change === 'put' &&
    blobSize(value) === undefined &&
    button('Keep', () => keepValue(space, version, /** @type {Bytes} */ (value)));
  return [
    notice('warn', 'This key was written concurrently on different nodes. Reads return one value until you keep one.'),
    panel('Conflicting values', table(heads, [...WRITE_COLUMNS, mayWrite && ['Actions', keep]])),
  ];
}
