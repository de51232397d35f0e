// Every view has an address, `#/SECTION/...?QUERY`, which includes its filter and page.

import { STORE } from './api.js';
import { toHex } from './bytes.js';
import { redraw } from './live.js';

/** The parts of the status view that have an address of their own, such as `/#conflicts`. */
const STATUS_ANCHORS = ['well', 'checks', 'moves', 'conflicts', 'names', 'scrub', 'node-key', 'recorder'];

/** Replaces an anchor, or a listing of keys such as `/?prefix=a/`, with the address of its view. */
export function resolveAliases() {
  const anchor = location.hash.slice(1);
  const {
    prefix = '',
    prefix_hex = '',
    after = '',
    after_hex,
  } = Object.fromEntries(new URLSearchParams(location.search));
  const listing = { prefix, prefix_hex, after: after_hex ?? toHex(after) };
  const lists = ['keys', 'put'].includes(anchor) || (!anchor.startsWith('/') && Object.values(listing).some(Boolean));
  const go = (/** @type {string} */ view) => history.replaceState(null, '', location.pathname + view);
  if (lists) go(href(['stores', STORE], { ...listing, flat: 'yes' }));
  else if (STATUS_ANCHORS.includes(anchor)) go(href(['status']));
}

export function current() {
  const [path, ...query] = location.hash.replace(/^#\/?/, '').split('?');
  return { path: path.split('/').filter(Boolean).map(decode), query: new URLSearchParams(query.join('?')) };
}

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/**
 * @param {string[]} path
 * @param {Record<string, string>} [query] Empty values are left out.
 */
export function href(path, query = {}) {
  const search = new URLSearchParams(Object.entries(query).filter(([, value]) => value !== '')).toString();
  return `#/${path.map(encodeURIComponent).join('/')}${search && `?${search}`}`;
}

/**
 * Returns the current address with some parameters changed.
 * @param {Record<string, string>} changes
 */
export function changed(changes) {
  const { path, query } = current();
  return href(path, { ...Object.fromEntries(query), ...changes });
}

/**
 * Changes parameters without an entry in the browser's history.
 * @param {Record<string, string>} changes
 */
export function replaceQuery(changes) {
  history.replaceState(null, '', changed(changes));
  redraw();
}
