// The value of one key, with its actions.

import { deleteKey, editKey } from '../../actions/keys.js';
import { isEditable } from '../../lib/bytes.js';
import { button, empty, panel } from '../../parts/layout.js';
import { valueText } from '../../parts/text.js';
import { html } from '../../vendor/lit-html/lit-html.js';

const MAX_VALUE_CHARS = 20_000;
/** For a value in a table. */
export const MAX_CELL_CHARS = 80;

/**
 * @param {import('../../actions/keys.js').KeySpace} space
 * @param {import('../../actions/keys.js').Version} version
 * @param {{ value: StoreValue, type?: string }} item
 * @param {boolean} mayWrite
 */
export function valuePanel(space, version, { value, type = 'register' }, mayWrite) {
  const content = value === '' ? empty('The value is empty.') : html`<pre>${valueText(value, MAX_VALUE_CHARS)}</pre>`;
  const actions = [
    button('Delete', () => deleteKey(space, version), 'danger'),
    type === 'register' && isEditable(value)
      ? button('Edit', () => editKey(space, version, value), 'primary')
      : html`<small>Only text with one kind of line end can be edited here. Use the command line.</small>`,
  ];
  return panel(type === 'register' ? 'Value' : `Value of the ${type}`, content, mayWrite && actions);
}
