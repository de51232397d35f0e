// Verifies Merkle proofs with WebCrypto. It needs no node. The rules are in `docs/protocols/proofs.md`.

import { QuorateError } from './errors.js';
import { MAX_KEY_BYTES, decodeProof, decodeRoot, refusal } from './proof-format.js';
import { bytes, hex, rejectUnknown, textOrBytes } from './wire.js';

/** @import { Data, Leaf, ProvenValue, Signature, SignedRoot } from './proof-format.js' */
/** @import { Bytes } from './wire.js' */

/** @typedef {{ key: Bytes, prefix?: undefined } | { prefix: Bytes, key?: undefined }} ProofQuery */
/**
 * What a verifier trusts. None of it may come from the node that serves the proof.
 * @typedef {object} Trust
 * @property {string} storeId The store's id, in hexadecimal.
 * @property {readonly string[]} signers The trusted signing keys, in hexadecimal.
 * @property {number} [threshold] How many of them must have signed. The default is 1.
 * @property {number} [maxAgeMs] Count only signatures that are at most this old. The default is any age.
 * @property {number} [nowMs] The current time. The default is `Date.now()`.
 * @property {readonly string[]} [roots] Separately obtained `signed_root` texts. The proof must be of the same state,
 *   and their signatures count too.
 */
/** @typedef {{ key: Bytes } & ProvenValue} ProvenItem */
/** @typedef {{ items: ProvenItem[], root: string, keys: number, signatures: { signer: string, timeMs: number }[] }}
 * Verified `items` has every key that matches the query, so it is empty for an absent key. */

const BITS_PER_BYTE = 9;
const [LEAF, BRANCH, VALUE] = [0, 1, 2];
const SIGNATURE_CONTEXT = 'quorate state root v1\0';
const RESERVED_PREFIX = '.quorate/';
/** How far a signature's time may be ahead of this clock, if there is a maximum age. */
const MAX_CLOCK_SKEW_MS = 5 * 60_000;

const mismatch = () => refusal('hash_mismatch', 'it does not match its root; do not use its contents');

/** @param {ArrayLike<number>[]} parts */
function concat(...parts) {
  const all = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  parts.reduce((offset, part) => (all.set(part, offset), offset + part.length), 0);
  return all;
}

/** @param {ArrayLike<number>[]} parts */
const sha256 = async (...parts) => new Uint8Array(await crypto.subtle.digest('SHA-256', concat(...parts)));
/** @type {(key: Data, valueHash: Data) => Promise<Data>} */
const leafHash = (key, valueHash) => sha256([LEAF], valueHash, key);
/** @type {(bit: number, left: Data, right: Data) => Promise<Data>} */
const branchHash = (bit, left, right) => sha256([BRANCH, bit >> 8, bit & 255], left, right);
/** @type {(key: Uint8Array, prefix: Uint8Array) => boolean} */
const startsWith = (key, prefix) => prefix.every((byte, index) => key[index] === byte);

/** @type {(key: Data, index: number) => boolean} */
function bitAt(key, index) {
  const byte = Math.floor(index / BITS_PER_BYTE);
  return byte < key.length && ((0x100 | key[byte]) & (0x100 >> index % BITS_PER_BYTE)) !== 0;
}

/**
 * Returns the first bit in which two keys differ. Throws unless `low` sorts before `high`.
 * @type {(low: Data, high: Data) => number}
 */
function criticalBit(low, high) {
  let common = 0;
  while (common < low.length && low[common] === high[common]) common += 1;
  const offset = common < low.length && common < high.length ? Math.clz32(low[common] ^ high[common]) - 23 : 0;
  const bit = common * BITS_PER_BYTE + offset;
  if (!bitAt(high, bit)) throw mismatch();
  return bit;
}

/** @param {Leaf[]} leaves */
async function subtreeHash(leaves) {
  /** @type {{ bit: number, left: Data }[]} The branches whose right side is unfinished. */
  const open = [];
  let right = new Uint8Array(32);
  for (const [index, { key, encoded }] of leaves.entries()) {
    right = await leafHash(key, await sha256([VALUE], encoded));
    const next = leaves[index + 1];
    const bit = next ? criticalBit(key, next.key) : -1;
    for (let last; (last = open.at(-1)) && last.bit > bit; open.pop()) {
      right = await branchHash(last.bit, last.left, right);
    }
    open.push({ bit, left: right });
  }
  return right;
}

/** @param {ReturnType<typeof decodeProof>} proof */
async function checkPath({ root, query, path, neighbour, leaves }) {
  /** @param {{ key: Data }} leaf */
  const matches = ({ key }) => startsWith(key, query.key) && (query.isPrefix || key.length === query.key.length);
  // A branch below the prefix could hide matching keys in its sibling.
  const isComplete = !query.isPrefix || path.every(({ bit }) => bit < query.key.length * BITS_PER_BYTE);
  const isAnswer = neighbour
    ? !matches(neighbour)
    : isComplete && leaves.every(matches) && (leaves.length > 0 || path.length === 0);
  if (!isAnswer || path.some(({ bit }, index) => index > 0 && bit <= path[index - 1].bit)) throw mismatch();
  let hash = await (neighbour ? leafHash(neighbour.key, neighbour.valueHash) : subtreeHash(leaves));
  for (const { bit, sibling } of [...path].reverse()) {
    hash = await (bitAt(query.key, bit) ? branchHash(bit, sibling, hash) : branchHash(bit, hash, sibling));
  }
  if (hex(hash) !== root.hash) throw mismatch();
}

/** @type {(root: SignedRoot, signature: Signature) => Promise<boolean>} */
async function isValid(root, { signed, signature }) {
  try {
    const key = await crypto.subtle.importKey('raw', signed.slice(0, 32), 'Ed25519', false, ['verify']);
    const message = concat(bytes(SIGNATURE_CONTEXT), root.encoded, signed);
    return await crypto.subtle.verify('Ed25519', key, signature, message);
  } catch (error) {
    if (/** @type {Error} */ (error).name !== 'NotSupportedError') return false;
    throw new QuorateError('failed', 'cannot verify the proof: this WebCrypto has no Ed25519; use a newer browser');
  }
}

/**
 * Returns the latest signature of each trusted signer that counts, if there are enough.
 * @param {SignedRoot} root
 * @param {Required<Trust>} trust
 */
async function checkSignatures(root, { signers, threshold, maxAgeMs, nowMs, roots }) {
  const separate = roots.map((text) => decodeRoot(text));
  if (separate.some(({ encoded }) => hex(encoded) !== hex(root.encoded))) {
    throw refusal('root_mismatch', 'the given root is of another state; fetch both again');
  }
  const all = [root, ...separate].flatMap(({ signatures }) => signatures);
  // Untrusted signatures are verified too, so that no byte of a proof can change unnoticed.
  if ((await Promise.all(all.map((signature) => isValid(root, signature)))).includes(false)) {
    throw refusal('bad_signature', 'a signature is invalid; do not use its contents');
  }
  const trusted = all.filter(({ signer }) => signers.includes(signer)).sort((a, b) => b.timeMs - a.timeMs);
  /** @param {Signature[]} some */
  const distinct = (some) => some.filter((one) => some.find(({ signer }) => signer === one.signer) === one);
  const remedy = 'run `quorate proof publish` on trusted members, then fetch a new proof';
  const count = distinct(trusted).length;
  if (count < threshold) {
    throw refusal('untrusted', `only ${count} of the required ${threshold} trusted keys have signed; ${remedy}`);
  }
  const latest = maxAgeMs === Infinity ? Infinity : nowMs + MAX_CLOCK_SKEW_MS;
  const recent = distinct(trusted.filter(({ timeMs }) => timeMs >= nowMs - maxAgeMs && timeMs <= latest));
  if (recent.length < threshold) {
    throw refusal('expired', `its trusted signatures are too old, or dated in the future; check the clocks, ${remedy}`);
  }
  return recent.map(({ signer, timeMs }) => ({ signer, timeMs }));
}

/**
 * Validates `trust` and fills in its defaults.
 * @param {Trust} trust
 * @returns {Required<Trust>}
 */
function normalize({ storeId, signers, threshold = 1, maxAgeMs = Infinity, nowMs = Date.now(), roots = [], ...unknown }) {
  rejectUnknown(unknown);
  if (!Array.isArray(signers) || ![storeId, ...signers].every((id) => /^[0-9a-f]{64}$/i.test(id))) {
    throw new TypeError('`storeId` and each of `signers` must be 64 hexadecimal digits');
  }
  const keys = [...new Set(signers.map((key) => key.toLowerCase()))];
  if (!Number.isInteger(threshold) || threshold < 1 || threshold > keys.length) {
    throw new RangeError('`threshold` must be between 1 and the number of distinct `signers`');
  }
  if (typeof maxAgeMs !== 'number' || !(maxAgeMs >= 0) || !Number.isFinite(nowMs)) {
    throw new RangeError('`maxAgeMs` and `nowMs` must be numbers of milliseconds');
  }
  return { storeId: storeId.toLowerCase(), signers: keys, threshold, maxAgeMs, nowMs, roots };
}

/**
 * Verifies that `proof` answers `query` in a state that trusted keys have signed. That state may not be the latest.
 * Throws `invalid_proof` otherwise, with the cause in `details.reason`.
 * @param {string} proof The output of `quorate proof get` or `list`, or the field `proof` of an HTTP response.
 * @param {ProofQuery} query
 * @param {Trust} trust
 * @returns {Promise<Verified>}
 */
export async function verifyProof(proof, query, trust) {
  if (!globalThis.crypto?.subtle) {
    throw new QuorateError('failed', 'cannot verify the proof without WebCrypto: serve the page over HTTPS');
  }
  const policy = normalize(trust);
  const isPrefix = query.key === undefined;
  if (isPrefix === (query.prefix === undefined)) throw new TypeError('the query needs either `key` or `prefix`');
  const key = bytes(query.key ?? query.prefix);
  if (key.length > MAX_KEY_BYTES || startsWith(key, bytes(RESERVED_PREFIX))) {
    throw new RangeError(`proofs cover only keys of at most ${MAX_KEY_BYTES} bytes outside \`${RESERVED_PREFIX}\``);
  }
  const decoded = decodeProof(proof);
  const { root, leaves } = decoded;
  if (decoded.query.isPrefix !== isPrefix || hex(decoded.query.key) !== hex(key)) {
    throw refusal('wrong_query', 'it is for another key or prefix; request one for this one');
  }
  if (root.store !== policy.storeId) throw refusal('wrong_store', 'it is of another store; check `storeId`');
  await checkPath(decoded);
  const signatures = await checkSignatures(root, policy);
  const items = leaves.map((leaf) => ({ key: textOrBytes(leaf.key), ...leaf.value }));
  return { items, root: root.hash, keys: root.keys, signatures };
}
