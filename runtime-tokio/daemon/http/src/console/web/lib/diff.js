// The difference between two texts, by lines.

/** The comparison is quadratic. Beyond this many pairs of lines, all are reported as replaced. */
const MAX_PAIRS = 1_000_000;

/** @typedef {{ sign: ' ' | '-' | '+', text: string }} Line */

/**
 * @param {string} before
 * @param {string} after
 * @returns {Line[]}
 */
export function diff(before, after) {
  const old = lines(before);
  const now = lines(after);
  const common = old.length * now.length > MAX_PAIRS ? () => 0 : commonLengths(old, now);
  /** @type {Line[]} */
  const result = [];
  let i = 0;
  let j = 0;
  while (i < old.length || j < now.length) {
    if (old[i] === now[j]) {
      result.push({ sign: ' ', text: old[i++] });
      j += 1;
    } else if (i < old.length && (j === now.length || common(i + 1, j) >= common(i, j + 1))) {
      result.push({ sign: '-', text: old[i++] });
    } else {
      result.push({ sign: '+', text: now[j++] });
    }
  }
  return result;
}

/** @param {string} text */
function lines(text) {
  return text.trim() === '' ? [] : text.trimEnd().split('\n');
}

/**
 * Returns the length of the longest common subsequence of the lines from `i` and from `j` on.
 * @param {string[]} old
 * @param {string[]} now
 * @returns {(i: number, j: number) => number}
 */
function commonLengths(old, now) {
  const table = Array.from({ length: old.length + 1 }, () => new Uint32Array(now.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = now.length - 1; j >= 0; j--) {
      table[i][j] = old[i] === now[j] ? table[i + 1][j + 1] + 1 : Math.max(table[i + 1][j], table[i][j + 1]);
    }
  }
  return (i, j) => table[i][j];
}
