// Finds the token that a node on this machine has saved for its owner. A browser finds none.

const FILE = 'http.headers';
const CONTENTS = /^Authorization: (.+)\nQuorate-Url: (.+)/;
const SERVICE_DATA = '/var/lib/quorate';

/**
 * Returns the data directories of the command line, of the packaged service and of `quorate dev`.
 * @param {Record<string, string | undefined>} env
 */
function directories(env) {
  const base = env.XDG_DATA_HOME?.startsWith('/') ? env.XDG_DATA_HOME : `${env.HOME ?? ''}/.local/share`;
  const data = env.QUORATE_DATA || `${base}/quorate`;
  const dev = env.QUORATE_DEV_DIR || `${data.replace(/\/+$/, '')}-dev`;
  return [data, SERVICE_DATA, ...['n1', 'n2', 'n3'].map((name) => `${dev}/${name}`)];
}

/**
 * Returns the owner's `Authorization` header for exactly this URL, or no header. The token is valid only while its
 * node has that address, so whoever gets the port next learns nothing. An application has its own token for its own
 * node, and is never the owner.
 * @param {string} url
 * @returns {Record<string, string>}
 */
export function ownerHeaders(url) {
  const process = Reflect.get(globalThis, 'process');
  const { QUORATE_URL: home, QUORATE_ACCESS_TOKEN: token } = process?.env ?? {};
  if (token) return url === home ? { Authorization: `Bearer ${token}` } : {};

  const fs = process?.getBuiltinModule?.('node:fs');
  let newest = { mtimeMs: -Infinity, headers: {} };
  for (const directory of fs ? directories(process.env) : []) {
    try {
      const path = `${directory}/${FILE}`;
      const mtimeMs = fs.statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? -Infinity;
      // Of several nodes that have had the address, only the last can still have it.
      if (mtimeMs <= newest.mtimeMs) continue;
      const [, Authorization, own] = CONTENTS.exec(fs.readFileSync(path, 'utf8')) ?? [];
      if (own === url) newest = { mtimeMs, headers: { Authorization } };
    } catch {
      // It is another user's.
    }
  }
  return newest.headers;
}
