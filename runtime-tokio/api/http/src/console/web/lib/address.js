// Every view has an address, `#/SECTION/...?QUERY`, which includes its filter and page.

import { redraw } from './live.js';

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
