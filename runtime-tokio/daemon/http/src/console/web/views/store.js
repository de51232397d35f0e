// The keys of one store.

import { href } from '../lib/address.js';
import { IS_SECONDARY, url } from '../lib/api.js';
import { operands, quorate } from '../lib/format.js';
import { heading } from '../parts/layout.js';
import { badge, valueText } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { hexParameter, keyBrowser } from './keys/browser.js';
import { storeKey } from './keys/store-key.js';
import { MAX_CELL_CHARS } from './keys/value.js';

/** @type {import('../parts/table.js').Column<StoreKey>[]} */
const COLUMNS = [
  [
    'Value',
    (it) => html`<code>${valueText(it.value, MAX_CELL_CHARS)}</code> ${it.conflict ? badge('conflict') : nothing}`,
  ],
  ['Type', (it) => it.type],
];

/** @param {Context} context */
export function storeView({ session, path, query }) {
  const [name] = path;
  /** @type {import('../actions/keys.js').KeySpace} */
  const space = {
    address: ['stores', name],
    path: url`/v1/stores/${name}`,
    guarantee:
      'The value is saved only if this node has seen no other change since you opened the key. A concurrent write on another node becomes a conflict.',
    command: (verb, words) => quorate(...(name === 'main' ? [] : ['--store', name]), verb, ...operands(words)),
  };
  const key = hexParameter(query, 'key');
  const mayWrite = session.writes;
  return html`${heading({ title: name, parent: IS_SECONDARY ? undefined : ['Stores', href(['stores'])] })}
    ${key ? storeKey(space, key, mayWrite) : keyBrowser(space, { query, mayWrite }, COLUMNS)}`;
}
