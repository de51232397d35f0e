// Numbers, times and commands as text. Times are in UTC, as on the command line.

import { now } from './api.js';

/** @type {[string, number][]} */
const TIME_UNITS = [
  ['d', 86_400_000],
  ['h', 3_600_000],
  ['min', 60_000],
  ['s', 1000],
];
const SIZE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
const SHORT_ID_CHARS = 10;

/** @param {number} value */
export function number(value) {
  return value.toLocaleString('en', { maximumFractionDigits: 1 });
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function counted(count, noun) {
  return `${number(count)} ${noun}${count === 1 ? '' : 's'}`;
}

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), SIZE_UNITS.length - 1);
  return `${number(bytes / 1024 ** power)} ${SIZE_UNITS[power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  const [unit, unitMs] = TIME_UNITS.find(([, length]) => ms >= length) ?? ['ms', 1];
  return `${number(ms < 10 * unitMs ? ms / unitMs : Math.round(ms / unitMs))} ${unit}`;
}

/** @param {number} atMs */
export function relative(atMs) {
  const distance = Math.abs(now() - atMs);
  const unit = TIME_UNITS.find(([, length]) => distance >= length);
  if (!unit) return 'now';
  const text = `${Math.round(distance / unit[1])} ${unit[0]}`;
  return atMs < now() ? `${text} ago` : `in ${text}`;
}

/** @param {number} atMs */
export function utc(atMs) {
  return new Date(atMs).toISOString().slice(0, 19).replace('T', ' ');
}

/** @param {number} atMs */
export function clock(atMs) {
  return utc(atMs).slice(11);
}

/** @param {string} id */
export function short(id) {
  return id.slice(0, SHORT_ID_CHARS);
}

/** @param {string} text */
export function capitalized(text) {
  // A message may begin with a node's id or name.
  if (/^\S*\d/.test(text)) return text;
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * @param {string} text
 * @param {number} maxChars
 */
export function clipped(text, maxChars) {
  return text.length > maxChars ? `${text.slice(0, maxChars)}…` : text;
}

/** @param {string} text */
export function words(text) {
  return text.split(/\s+/).filter(Boolean);
}

/**
 * Returns a command line that is safe to paste into a shell.
 * @param {(Bytes | number)[]} parts
 */
export function quorate(...parts) {
  return ['quorate', ...parts].map(quoted).join(' ');
}

/**
 * Returns the operands that end a command, after `--` if one would be taken for an option.
 * @param {Bytes[]} words
 */
export function operands(words) {
  return words.some((it) => typeof it === 'string' && /^-./s.test(it)) ? ['--', ...words] : words;
}

/** @param {Bytes | number} word */
function quoted(word) {
  if (typeof word === 'object') return `$'${word.hex.replace(/../g, '\\x$&')}'`;
  const text = String(word);
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/**
 * Returns an option with its value, or nothing if that is empty.
 * @param {string} name
 * @param {string} value
 */
export function option(name, value) {
  return value ? [name, value] : [];
}
