// One key of the registry, with the earlier values that the registry still has.

import { hasStatus, send } from '../../lib/api.js';
import { poll, watch } from '../../lib/live.js';
import { empty, facts, loaded, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { valueText } from '../../parts/text.js';
import { html } from '../../vendor/lit-html/lit-html.js';
import { trail } from './browser.js';
import { MAX_CELL_CHARS, valuePanel } from './value.js';

const MAX_VERSIONS = 10;
const HISTORY_LEVEL = 3;
/** Earlier values never change. They only expire. */
const HISTORY_POLL_MS = 300_000;

/**
 * @param {import('../../actions/keys.js').KeySpace} space
 * @param {string} hex
 * @param {boolean} mayWrite
 * @param {number} level The cluster's feature level.
 */
export function registryKey(space, hex, mayWrite, level) {
  const needsUpgrade = empty('They are kept once every member is upgraded.');
  const show = (/** @type {RegistryKey} */ item) => [
    valuePanel(space, { hex, tag: String(item.mod_revision), lease: item.lease }, item, mayWrite),
    panel(
      'Details',
      facts([
        ['Version', item.version],
        ['Modified at revision', item.mod_revision],
        ['Created at revision', item.create_revision],
        ['Lease', item.lease ?? 'none'],
      ]),
    ),
    panel('Earlier values', level < HISTORY_LEVEL ? needsUpgrade : history(hex, item)),
  ];
  return html`${trail(space, hex)}${loaded(watch(`${space.path}/key?read=local&key_hex=${hex}`), show)}`;
}

/**
 * @param {string} hex
 * @param {RegistryKey} item
 */
function history(hex, item) {
  const live = poll(`history ${hex} ${item.mod_revision}`, () => earlierValues(hex, item), HISTORY_POLL_MS);
  return loaded(live, (items) => {
    if (items.length === 0) return empty(item.version > 1 ? 'The registry no longer keeps them.' : 'There are none.');
    return table(items, [
      ['Version', (it) => String(it.version)],
      ['Revision', (it) => String(it.mod_revision)],
      ['Value', (it) => html`<code>${valueText(it.value, MAX_CELL_CHARS)}</code>`],
    ]);
  });
}

/**
 * Reads the key just before each of its changes.
 * @param {string} hex
 * @param {RegistryKey} latest
 */
async function earlierValues(hex, latest) {
  const items = [];
  const keys = { start: { hex }, end: { hex: `${hex}00` } };
  for (let item = latest; item.version > 1 && items.length < MAX_VERSIONS; items.push(item)) {
    const query = { read: 'local', select: { keys, revision: item.mod_revision - 1 } };
    /** @type {Promise<Reply<'readRegistryRange'>>} */
    const reply = send('POST', '/v1/registry/range', query);
    // 412: the revision was compacted.
    const [found] = await reply.catch((error) => (hasStatus(error, 412) ? [] : Promise.reject(error)));
    if (!found || !('key' in found)) break;
    item = found;
  }
  return items;
}
