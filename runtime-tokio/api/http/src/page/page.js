// Keeps the page up to date and submits its forms to the API. Without this script the page is complete but static.
// @ts-check

/** Interval between refreshes of the page, in milliseconds. */
const REFRESH_INTERVAL_MS = 3000;
/** The number of matching items that each searchable list shows. */
const MAX_SHOWN = 20;
/** The path under which the node is served, without the final slash: empty unless a proxy adds one. */
const ROOT = new URL('..', import.meta.url).pathname.replace(/\/$/, '');
/** The session storage key of the token. It includes the root path, because one proxy may serve several nodes. */
const TOKEN = `quorate-token${ROOT}`;

const now = /** @type {HTMLElement} */ (document.getElementById('now'));
const live = /** @type {HTMLElement} */ (document.getElementById('live'));
const lost = /** @type {HTMLElement} */ (document.getElementById('lost'));
const search = /** @type {HTMLInputElement} */ (document.getElementById('search'));
const forget = /** @type {HTMLButtonElement} */ (document.getElementById('forget'));

/** The page's path: the root for the node and its main store, or `/stores/NAME` for a secondary store. */
const pagePath = location.pathname.replace(/\/$/, '');

/**
 * The HTML last received for each section, by id. Only sections that have changed are replaced.
 * @type {Map<string, string>}
 */
const rendered = new Map([...now.children].map((section) => [section.id, section.outerHTML]));

/**
 * Sends a request to the node, with the token if there is one. Throws on an error response.
 * @param {string} path
 * @param {{ method?: string, headers?: Record<string, string>, body?: string | Uint8Array }} [request]
 * @returns {Promise<Response>}
 */
async function callApi(path, request = {}) {
  const headers = new Headers(request.headers);
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.set('Authorization', `Bearer ${token}`);
  const unknown = request.method ? '; the change may or may not have been made' : '';
  const answer = await fetch(path, /** @type {RequestInit} */ ({ ...request, headers })).catch(() => {
    throw new Error(`the node is not responding${unknown}`);
  });
  if (answer.ok) return answer;
  if (answer.status === 412) throw new Error('the value has changed since it was shown: check the current value and try again');
  const problem = await answer.json().catch(() => ({}));
  throw new Error(problem.detail ?? `HTTP ${answer.status}${answer.status >= 500 ? unknown : ''}`);
}

/** Refreshes the page, except for sections in which the user is typing or has selected text. */
async function refresh() {
  const answer = await callApi(`${pagePath}/page/now${location.search}`);
  const latest = new DOMParser().parseFromString(await answer.text(), 'text/html').body;
  if (document.getElementById('locked')) now.replaceChildren();
  for (const section of [...latest.children]) {
    const html = section.outerHTML;
    const old = document.getElementById(section.id);
    if (old && (rendered.get(section.id) === html || isUsed(old))) continue;
    rendered.set(section.id, html);
    if (old) replace(old, section);
    else now.append(section);
  }
  filter();
  document.title = `${document.getElementById('well')?.dataset.title} · Quorate`;
  live.textContent = `Live, ${new Date().toLocaleTimeString()}`;
  lost.textContent = '';
  forget.hidden = !sessionStorage.getItem(TOKEN);
}

/** Shows the first items of each list that contain every word of the search. Lists have their problems first. */
function filter() {
  const words = search.value.toLowerCase().split(/\s+/);
  const lists = [...now.querySelectorAll('.apps, .moves, #nodes .scroll:first-of-type tbody, #names tbody')];
  search.hidden = lists.length === 0;
  for (const list of lists) {
    let matches = 0;
    for (const item of /** @type {HTMLCollectionOf<HTMLElement>} */ (list.children)) {
      const text = (item.textContent ?? '').toLowerCase();
      item.hidden = !words.every((word) => text.includes(word)) || ++matches > MAX_SHOWN;
    }
    const holder = list.closest('.scroll') ?? list;
    if (matches === 0) holder.setAttribute('data-note', 'Nothing matches the search.');
    else if (matches > MAX_SHOWN) holder.setAttribute('data-note', `${matches - MAX_SHOWN} more: search to find them.`);
    else holder.removeAttribute('data-note');
  }
}

/**
 * Returns whether the user is typing in the section or has selected text in it.
 * @param {Element} section
 * @returns {boolean}
 */
function isUsed(section) {
  const marked = getSelection();
  const marks = marked !== null && !marked.isCollapsed && marked.containsNode(section, true);
  const types = document.activeElement?.matches('input, textarea') ?? false;
  return marks || (types && section.contains(document.activeElement));
}

/**
 * Replaces a section with its new version, preserving open `<details>` elements and the keyboard focus.
 * @param {Element} old
 * @param {Element} section
 */
function replace(old, section) {
  const reached = 'a, button, summary, input';
  const at = [...old.querySelectorAll(reached)].indexOf(/** @type {Element} */ (document.activeElement));
  for (const details of old.querySelectorAll('details[open]')) {
    section.querySelector(`#${details.id}`)?.setAttribute('open', '');
  }
  old.replaceWith(section);
  if (at < 0) return;
  const next = section.querySelectorAll(reached)[at] ?? section.querySelector('[tabindex]');
  /** @type {HTMLElement | null} */ (next)?.focus();
}

/**
 * Writes a form's value to the key that the form names.
 * @param {HTMLFormElement} form
 */
async function put(form) {
  const fields = new FormData(form);
  const text = (/** @type {string} */ name) => String(fields.get(name) ?? '');
  const key = fields.has('key_hex') ? `key_hex=${text('key_hex')}` : `key=${encodeURIComponent(text('key'))}`;
  const body = fields.has('value_hex') ? bytes(text('value_hex')) : text('value');
  /** @type {Record<string, string>} */
  const headers = fields.has('tag') ? { 'If-Match': `"${text('tag')}"` } : {};
  const store = encodeURIComponent(text('store') || 'main');
  await callApi(`${ROOT}/v1/stores/${store}/key?${key}`, { method: 'PUT', headers, body });
  form.reset();
}

/**
 * @param {string} hex
 * @returns {Uint8Array}
 */
function bytes(hex) {
  return Uint8Array.from(hex.match(/../g) ?? [], (digits) => parseInt(digits, 16));
}

/**
 * Submits a write or sign-in form, and shows the result next to its button.
 * @param {SubmitEvent} event
 */
async function submit(event) {
  const form = /** @type {HTMLFormElement} */ (event.target);
  const puts = form.matches('[data-put]');
  if (!puts && form.id !== 'token') return;
  event.preventDefault();
  const output = /** @type {HTMLOutputElement} */ (form.querySelector('output'));
  const button = /** @type {HTMLButtonElement} */ (form.querySelector('button'));
  button.disabled = true;
  try {
    if (puts) await put(form);
    else sessionStorage.setItem(TOKEN, String(new FormData(form).get('secret')).trim());
    output.className = '';
    output.textContent = puts ? 'Saved.' : '';
    button.disabled = false;
    if (puts) button.focus();
    await refresh();
  } catch (error) {
    if (!puts) sessionStorage.removeItem(TOKEN);
    output.className = 'bad';
    output.textContent = error instanceof Error ? error.message : String(error);
  }
  button.disabled = false;
}

/** Refreshes the page periodically while it is visible. */
async function follow() {
  const isLocked = document.getElementById('locked') !== null;
  if (!document.hidden && (!isLocked || sessionStorage.getItem(TOKEN))) {
    try {
      await refresh();
    } catch (error) {
      const why = error instanceof TypeError ? 'the node is not responding' : /** @type {Error} */ (error).message;
      const text = `This page is no longer updating: ${why}.`;
      // Update the alert only when its text changes, so that it is not announced on every attempt.
      if (lost.textContent !== text) lost.textContent = text;
      live.textContent = '';
    }
  }
  setTimeout(follow, REFRESH_INTERVAL_MS);
}

document.addEventListener('submit', submit);
document.addEventListener('visibilitychange', () => {
  if (!document.hidden) refresh().catch(() => {});
});
forget.addEventListener('click', () => {
  sessionStorage.removeItem(TOKEN);
  location.reload();
});
search.addEventListener('input', filter);
filter();
// The node's bare address leads to the console. With a query or a fragment, such as `#status`, this page stays.
if (pagePath === ROOT && !location.search && !location.hash) location.replace(`${ROOT}/console/`);
else follow();
