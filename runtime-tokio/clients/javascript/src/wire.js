// The encodings of the HTTP API: bytes in JSON and in URLs, and server-sent events.

import { QuorateError } from './errors.js';

/** @typedef {string | Uint8Array} Bytes A string, or bytes that are not UTF-8. */
/** @typedef {[name: string, value: string][]} Query */

/** Maximum size of a JSON response or of one event of a stream. */
export const MAX_DOCUMENT_BYTES = 256 * 2 ** 20;
/** Maximum length of a key in an error message. */
const MAX_QUOTED_BYTES = 80;

/**
 * Encodes a string as UTF-8, or copies bytes.
 * @param {Bytes} value
 */
export function bytes(value) {
  if (typeof value === 'string') return new TextEncoder().encode(value);
  // `Uint8Array` would silently turn a number N into N zeros, and an object into a zero or an empty array.
  const isByteList = Array.isArray(value) && value.every((byte) => Number.isInteger(byte) && byte >= 0 && byte < 256);
  const isBytes = isByteList || /Uint8Array|ArrayBuffer/.test(Object.prototype.toString.call(value));
  if (!isBytes) throw new TypeError('a key or value must be a string or a Uint8Array');
  return new Uint8Array(value);
}

/** @param {Bytes} value */
export function hex(value) {
  return Array.from(bytes(value), (byte) => byte.toString(16).padStart(2, '0')).join('');
}

/**
 * Decodes bytes to a string if they are valid UTF-8 and fit in one, matching the JSON responses.
 * @param {Uint8Array} value
 * @returns {Bytes}
 */
export function textOrBytes(value) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(value);
  } catch {
    return value;
  }
}

/**
 * Encodes bytes for JSON: a string, or a hex object if they are not UTF-8.
 * @param {Bytes} value
 */
export function pack(value) {
  const text = textOrBytes(bytes(value));
  return typeof text === 'string' ? text : { hex: hex(text) };
}

/**
 * Reverses `pack`.
 * @param {string | { hex: string }} document
 * @returns {Bytes}
 */
export function unpack(document) {
  if (typeof document === 'string') return document;
  return Uint8Array.from(document.hex.match(/../g) ?? [], (digits) => parseInt(digits, 16));
}

/**
 * Encodes keys as hexadecimal query parameters, which no proxy normalizes.
 * @param {Record<string, Bytes | undefined>} values
 * @returns {Query}
 */
export function hexQuery(values) {
  return Object.entries(values).flatMap(([name, value]) => (value === undefined ? [] : [[`${name}_hex`, hex(value)]]));
}

/**
 * Repeats a query parameter for each value.
 * @param {string} name
 * @param {readonly string[]} values
 * @returns {Query}
 */
export function repeated(name, values) {
  return several(values, `${name}s`).map((value) => [name, value]);
}

/**
 * Rejects a single value where a list is expected.
 * @template T
 * @param {readonly T[]} values
 * @param {string} name
 * @returns {readonly T[]}
 */
export function several(values, name) {
  if (!Array.isArray(values)) throw new TypeError(`\`${name}\` must be an array`);
  return values;
}

/**
 * Encodes a name as one path segment.
 * @param {string} name
 */
export function segment(name) {
  // `fetch` resolves the dots even when they are percent-encoded.
  if (typeof name !== 'string' || ['', '.', '..'].includes(name)) {
    throw new QuorateError('usage', `${JSON.stringify(name)} is not a valid name: use letters, digits and \`-\``);
  }
  return encodeURIComponent(name);
}

/**
 * Returns the header that requires exactly this ETag.
 * @param {string | undefined} tag
 * @returns {Record<string, string>}
 */
export function ifMatch(tag) {
  return tag === undefined ? {} : { 'If-Match': `"${encodeURIComponent(String(tag).replace(/^"+|"+$/g, ''))}"` };
}

/**
 * Quotes a key for an error message.
 * @param {Bytes} key
 */
export function shown(key) {
  return JSON.stringify(new TextDecoder().decode(bytes(key).subarray(0, MAX_QUOTED_BYTES)));
}

/**
 * Validates a duration argument.
 * @param {number} ms
 * @param {string} name
 */
export function duration(ms, name) {
  if (Number.isFinite(ms) && ms > 0) return Math.ceil(ms);
  throw new RangeError(`\`${name}\` must be a positive number of milliseconds, not ${ms}`);
}

/** @param {string} what */
export function tooLarge(what) {
  return new QuorateError('failed', `${what} exceeds ${MAX_DOCUMENT_BYTES} bytes: check that the URL is a node's`);
}

/**
 * Parses a node's JSON. A counter that a number would round becomes `{ counter: DIGITS }`.
 * @param {string} text
 */
export function parse(text) {
  // Within a string, the quotes would be escaped.
  const exact = text.replace(/(^|[{,]"value":)(-?\d{16,19})(?=\s*(?:$|[,}]))/g, (all, before, digits) =>
    Number.isSafeInteger(Number(digits)) ? all : `${before}{"counter":"${digits}"}`,
  );
  return JSON.parse(exact);
}

/** Parses server-sent events from chunks that may end anywhere. */
export class EventParser {
  #decoder = new TextDecoder();
  #line = '';
  #data = '';
  /** @type {string | undefined} */
  #id;

  /**
   * Yields the events that `chunk` completes. A heartbeat has no document. Throws `SyntaxError` if one is malformed.
   * @param {Uint8Array} chunk
   * @returns {Generator<{ id?: string, document?: any }, void, void>}
   */
  *feed(chunk) {
    const pieces = this.#decoder.decode(chunk, { stream: true }).split('\n');
    for (const [index, piece] of pieces.entries()) {
      this.#line += piece;
      if (this.#line.length + this.#data.length > MAX_DOCUMENT_BYTES) throw tooLarge('an event');
      if (index === pieces.length - 1) return;
      const line = this.#line.trimEnd();
      this.#line = '';
      if (line.startsWith('id:')) this.#id = line.slice('id:'.length).trim();
      else if (line.startsWith('data:')) this.#data += line.slice('data:'.length);
      else if (line === '') {
        const event = { id: this.#id, document: this.#data ? parse(this.#data) : undefined };
        [this.#id, this.#data] = [undefined, ''];
        yield event;
      }
    }
  }
}

/**
 * A misspelled condition must not make a write unconditional, or a check weaker.
 * @param {object} options
 */
export function rejectUnknown(options) {
  const [name] = Object.keys(options);
  if (name !== undefined) throw new TypeError(`\`${name}\` is not an option of this call: check its spelling`);
}
