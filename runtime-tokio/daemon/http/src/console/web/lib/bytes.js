// Keys and values are bytes. The console holds them in hexadecimal, which also sorts as the bytes do.

const encoder = new TextEncoder();
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
/** What a store holds in place of a blob. */
const BLOB = /^quorate-content-1:[0-9a-f]{64}:(\d+)$/;

/** @param {Bytes} bytes */
export function toHex(bytes) {
  if (typeof bytes !== 'string') return bytes.hex;
  return Array.from(encoder.encode(bytes), (byte) => byte.toString(16).padStart(2, '0')).join('');
}

/** @param {string} hex */
export function toArray(hex) {
  return Uint8Array.from(hex.match(/../g) ?? [], (digits) => Number.parseInt(digits, 16));
}

/**
 * @param {string} hex
 * @returns {Bytes}
 */
export function fromHex(hex) {
  try {
    return decoder.decode(toArray(hex));
  } catch {
    return { hex };
  }
}

/**
 * Escapes what is invisible, or would reorder the text around it.
 * @param {Bytes} bytes
 */
export function display(bytes) {
  if (typeof bytes !== 'string') {
    const isPlain = (/** @type {number} */ byte) => byte >= 0x20 && byte < 0x7f;
    const escaped = (/** @type {number} */ byte) => `\\x${byte.toString(16).padStart(2, '0')}`;
    return Array.from(toArray(bytes.hex), (it) => (isPlain(it) ? String.fromCharCode(it) : escaped(it))).join('');
  }
  return bytes.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu, (it) => `\\u{${it.charCodeAt(0).toString(16)}}`);
}

/**
 * Returns the size of the blob that a value refers to, if it is a reference.
 * @param {unknown} value
 */
export function blobSize(value) {
  const match = typeof value === 'string' ? BLOB.exec(value) : null;
  return match ? Number(match[1]) : undefined;
}

/**
 * Gives the text of a text area, which has only line feeds, the line ends of the value that it was made from.
 * @param {string} text
 * @param {string} original
 */
export function withLineEndsOf(text, original) {
  return text.replace(/\r\n?|\n/g, original.includes('\r') ? '\r\n' : '\n');
}

/**
 * Whether the value would be saved from a text area unchanged.
 * @param {unknown} value
 * @returns {value is string}
 */
export function isEditable(value) {
  return typeof value === 'string' && withLineEndsOf(value, value) === value && blobSize(value) === undefined;
}
