// Decodes proofs and signed roots, without verifying them. The format is in `docs/protocols/proofs.md`.

import { QuorateError } from './errors.js';
import { hex, textOrBytes } from './wire.js';

/** @import { Bytes } from './wire.js' */

/** @typedef {Uint8Array<ArrayBuffer>} Data */
/** @typedef {{ hash: string, length: number, key?: string }} ProvenBlob A blob's BLAKE3 hash and length. If it has a
 * `key`, the hash is that of the ciphertext. */
/** @typedef {{ type: 'register', value: Bytes } | { type: 'counter', value: number | bigint }
 * | { type: 'set', value: Bytes[] } | { type: 'blob', value: ProvenBlob }} ProvenValue */
/** @typedef {{ signer: string, timeMs: number, signed: Data, signature: Data }} Signature `signed` is the encoded key
 * and time. */
/** @typedef {{ store: string, hash: string, keys: number, encoded: Data, signatures: Signature[] }} SignedRoot */
/** @typedef {{ key: Data, value: ProvenValue, encoded: Data }} Leaf */

export const MAX_KEY_BYTES = 1024;
const MAX_PROOF_BYTES = 8 * 2 ** 20;
const MAX_SIGNATURES = 32;

/**
 * Returns the error for a refused proof.
 * @param {string} reason
 * @param {string} message
 */
export function refusal(reason, message) {
  const error = new QuorateError('invalid_proof', `the proof is refused: ${message}`);
  error.details = { reason };
  return error;
}

const malformed = () => refusal('malformed', 'it is damaged, of another kind, or in a newer format; fetch it again');

class Reader {
  #data;
  #offset = 0;

  /**
   * @param {string} text URL-safe base64 without padding.
   * @param {string} magic
   */
  constructor(text, magic) {
    if (typeof text !== 'string' || text.length > 2 * MAX_PROOF_BYTES) throw malformed();
    const digits = text.trim();
    if (/[^\w-]/.test(digits) || digits.length % 4 === 1) throw malformed();
    const standard = digits.replaceAll('-', '+').replaceAll('_', '/');
    const binary = atob(standard);
    // `atob` ignores the unused bits of the last digit.
    if (binary.length > MAX_PROOF_BYTES || !btoa(binary).startsWith(standard)) throw malformed();
    this.#data = Uint8Array.from(binary, (char) => char.charCodeAt(0));
    if (String.fromCharCode(...this.bytes(magic.length)) !== magic) throw malformed();
  }

  /** @param {number} length */
  bytes(length) {
    if (length > this.#data.length - this.#offset) throw malformed();
    return this.#data.slice(this.#offset, (this.#offset += length));
  }

  /**
   * Reads an unsigned big-endian integer. It is exact up to `Number.MAX_SAFE_INTEGER`.
   * @param {number} length
   */
  integer(length) {
    return this.bytes(length).reduce((number, byte) => number * 256 + byte, 0);
  }

  key() {
    const length = this.integer(2);
    if (length > MAX_KEY_BYTES) throw malformed();
    return this.bytes(length);
  }

  /**
   * @template T
   * @param {() => T} read
   */
  list(read) {
    const elements = [];
    for (let count = this.integer(4); count > 0; count -= 1) elements.push(read());
    return elements;
  }

  /**
   * Returns what `read` returns, and the bytes that it consumed.
   * @template T
   * @param {() => T} read
   * @returns {[T, Data]}
   */
  recorded(read) {
    const start = this.#offset;
    return [read(), this.#data.slice(start, this.#offset)];
  }

  end() {
    if (this.#offset !== this.#data.length) throw malformed();
  }
}

/**
 * @param {Reader} reader
 * @returns {SignedRoot}
 */
function readRoot(reader) {
  const id = () => hex(reader.bytes(32));
  const [root, encoded] = reader.recorded(() => ({ store: id(), hash: id(), keys: reader.integer(8) }));
  const signatures = reader.list(() => {
    const [statement, signed] = reader.recorded(() => ({ signer: id(), timeMs: reader.integer(8) }));
    return { ...statement, signed, signature: reader.bytes(64) };
  });
  if (signatures.length > MAX_SIGNATURES) throw malformed();
  return { ...root, encoded, signatures };
}

/**
 * @param {Reader} reader
 * @returns {ProvenValue}
 */
function readValue(reader) {
  const kind = reader.integer(1);
  if (kind === 0) return { type: 'register', value: textOrBytes(reader.bytes(reader.integer(4))) };
  if (kind === 1) {
    const total = new DataView(reader.bytes(8).buffer).getBigInt64(0);
    return { type: 'counter', value: Number.isSafeInteger(Number(total)) ? Number(total) : total };
  }
  if (kind === 2) return { type: 'set', value: reader.list(() => textOrBytes(reader.key())) };
  if (kind > 4) throw malformed();
  const blob = { hash: hex(reader.bytes(32)), length: reader.integer(8) };
  return { type: 'blob', value: kind === 4 ? { ...blob, key: hex(reader.bytes(32)) } : blob };
}

/**
 * @param {Reader} reader
 * @returns {Leaf}
 */
function readLeaf(reader) {
  const key = reader.key();
  const [value, encoded] = reader.recorded(() => readValue(reader));
  return { key, value, encoded };
}

/** @param {string} text */
export function decodeRoot(text) {
  const reader = new Reader(text, 'QSR1');
  const root = readRoot(reader);
  reader.end();
  return root;
}

/** @param {string} text */
export function decodeProof(text) {
  const reader = new Reader(text, 'QSP1');
  const flag = () => {
    const byte = reader.integer(1);
    if (byte > 1) throw malformed();
    return byte === 1;
  };
  const root = readRoot(reader);
  const query = { isPrefix: flag(), key: reader.key() };
  const path = reader.list(() => ({ bit: reader.integer(2), sibling: reader.bytes(32) }));
  const neighbour = flag() ? { key: reader.key(), valueHash: reader.bytes(32) } : undefined;
  const leaves = neighbour ? [] : reader.list(() => readLeaf(reader));
  reader.end();
  return { root, query, path, neighbour, leaves };
}
