// Short messages about the outcome of an action.

const SHOWN_MS = 6000;

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function toast(tone, text) {
  const element = document.createElement('p');
  element.className = `toast ${tone}`;
  element.textContent = text;
  document.getElementById('toasts')?.append(element);
  setTimeout(() => element.remove(), SHOWN_MS);
}
