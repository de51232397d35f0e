// Writes to the registry and to stores. Each is conditional on the version that was on the screen.

import { hasStatus, request } from '../lib/api.js';
import { display, fromHex, toArray, toHex, withLineEndsOf } from '../lib/bytes.js';
import { clipped } from '../lib/format.js';
import { ask } from '../parts/dialog.js';
import { valueText } from '../parts/text.js';

const VALUE_ROWS = 8;
const MAX_TITLE_CHARS = 60;
/** A longer value, or one with a carriage return, is shown as `-`, for standard input. */
const MAX_COMMAND_CHARS = 200;

/**
 * The registry, or one store.
 * @typedef {object} KeySpace
 * @property {string[]} address Its view.
 * @property {string} path Its routes.
 * @property {string} guarantee What the condition of a write protects against.
 * @property {(verb: string, operands: Bytes[], version?: Version) => string} command
 */

/** @typedef {{ hex: string, tag: string, lease?: Integer | null }} Version */

/**
 * @param {KeySpace} space
 * @param {string} prefix In hexadecimal.
 */
export function createKey(space, prefix) {
  const start = fromHex(prefix);
  ask({
    title: 'New key',
    text: 'It is created only if it does not exist.',
    verb: 'Create',
    fields: [
      { name: 'key', label: 'Key', value: typeof start === 'string' ? start : '' },
      { name: 'value', label: 'Value', rows: VALUE_ROWS, isOptional: true },
    ],
    command: ({ key, value }) => space.command('put', [key, operand(value)]),
    run: async ({ key, value }) => {
      const options = { body: value, headers: { 'If-None-Match': '*' } };
      await request('PUT', `${space.path}/key?key_hex=${toHex(key)}`, options).catch((error) => {
        throw hasStatus(error, 412) ? new Error('this key exists: open it to change its value') : error;
      });
      return 'The key was created.';
    },
  });
}

/**
 * @param {KeySpace} space
 * @param {Version} version
 * @param {string} before
 */
export function editKey(space, version, before) {
  ask({
    title: `Edit ${title(version)}`,
    text: space.guarantee,
    verb: 'Save',
    fields: [{ name: 'value', label: 'Value', value: before, rows: VALUE_ROWS, isOptional: true }],
    command: ({ value }) =>
      space.command('put', [fromHex(version.hex), operand(withLineEndsOf(value, before))], version),
    run: ({ value }) => change('PUT', space, version, withLineEndsOf(value, before)).then(() => 'The value was saved.'),
  });
}

/**
 * @param {KeySpace} space
 * @param {Version} version
 */
export function deleteKey(space, version) {
  ask({
    title: `Delete ${title(version)}?`,
    text: 'The key is deleted on all nodes, and programs that read it no longer find it.',
    verb: 'Delete',
    isDestructive: true,
    command: () => space.command('delete', [fromHex(version.hex)], version),
    run: () => change('DELETE', space, version).then(() => 'The key was deleted.'),
  });
}

/**
 * @param {KeySpace} space
 * @param {Version} version
 * @param {Bytes} value
 */
export function keepValue(space, version, value) {
  ask({
    title: `Resolve the conflict of ${title(version)}?`,
    text: `Its value becomes “${valueText(value, MAX_TITLE_CHARS)}”. The other values remain only in its history.`,
    verb: 'Keep this value',
    command: () => space.command('put', [fromHex(version.hex), operand(value)], version),
    run: () => change('PUT', space, version, toArray(toHex(value))).then(() => 'The conflict is resolved.'),
  });
}

/**
 * @param {'PUT' | 'DELETE'} method
 * @param {KeySpace} space
 * @param {Version} version
 * @param {BodyInit} [body]
 */
async function change(method, space, { hex, tag, lease }, body) {
  // A write without the lease would make the key permanent.
  const attached = method === 'PUT' && lease ? `&lease=${lease}` : '';
  const options = { body, headers: { 'If-Match': `"${tag}"` } };
  await request(method, `${space.path}/key?key_hex=${hex}${attached}`, options).catch((error) => {
    const message = 'the key has changed since it was shown, so nothing was written: close this and check its value';
    throw hasStatus(error, 412) ? new Error(message) : error;
  });
}

/** @param {Version} version */
function title({ hex }) {
  return clipped(display(fromHex(hex)), MAX_TITLE_CHARS);
}

/** @param {Bytes} value */
function operand(value) {
  return typeof value === 'string' && value.length <= MAX_COMMAND_CHARS && !value.includes('\r') ? value : '-';
}
