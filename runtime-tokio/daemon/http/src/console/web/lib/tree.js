// Lists one level of a key space as folders and keys. The API lists flat ranges, so a folder is skipped by
// continuing after its last possible key. The cost depends on the page, not on the number of keys.

import { get } from './api.js';
import { toHex } from './bytes.js';

const PAGE_ENTRIES = 50;
/** After a large folder the next entry is likely to be one too, of which a single key is enough. */
const PROBE_KEYS = 4;
const MAX_REQUESTS = 20;
const SLASH = '2f';
const FOLDER_END = 'ff'.repeat(4);

/**
 * A folder has no `item`.
 * @template T
 * @typedef {{ hex: string, item?: T }} Entry
 */

/**
 * @template {{ key: Bytes }} T
 * @param {string} listing The path of the listing, up to where another parameter can follow.
 * @param {{ prefix: string, after: string, isFlat: boolean }} range In hexadecimal.
 * @param {AbortSignal} signal
 * @returns {Promise<{ entries: Entry<T>[], next: string }>}
 */
export async function listLevel(listing, { prefix, after, isFlat }, signal) {
  /** @type {Entry<T>[]} */
  const entries = [];
  let cursor = after;
  let limit = PAGE_ENTRIES + 1;
  for (let requests = 0; requests < MAX_REQUESTS; requests++) {
    const start = cursor && `&after_hex=${cursor}`;
    /** @type {Omit<Reply<'listKeys' | 'listRegistryKeys'>, 'items'> & { items: T[] }} */
    const page = await get(`${listing}prefix_hex=${prefix}${start}&limit=${limit}`, signal);
    const known = entries.length;
    for (const item of page.items) {
      const hex = toHex(item.key);
      const folder = isFlat ? undefined : folderOf(hex, prefix.length);
      if (folder === undefined || folder !== entries.at(-1)?.hex) {
        if (entries.length === PAGE_ENTRIES) return { entries, next: cursor };
        entries.push(folder === undefined ? { hex, item } : { hex: folder });
      }
      cursor = folder !== undefined && folder + FOLDER_END > hex ? folder + FOLDER_END : hex;
    }
    if (page.next == null) return { entries, next: '' };
    if (toHex(page.next) > cursor) cursor = toHex(page.next);
    limit = entries.length - known > 1 ? PAGE_ENTRIES + 1 : PROBE_KEYS;
  }
  return { entries, next: cursor };
}

/**
 * Returns the key up to its first slash from the position `from`, if it has one.
 * @param {string} hex
 * @param {number} from
 */
export function folderOf(hex, from) {
  for (let at = from; at < hex.length; at += 2) {
    if (hex.startsWith(SLASH, at)) return hex.slice(0, at + 2);
  }
  return undefined;
}

/**
 * Returns the folders that contain a key, outermost first.
 * @param {string} hex
 */
export function ancestors(hex) {
  const folders = [];
  for (let folder = folderOf(hex, 0); folder; folder = folderOf(hex, folder.length)) folders.push(folder);
  return folders;
}
