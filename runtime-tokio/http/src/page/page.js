// Keeps the page live, and sends what its forms say to the API. Without it the page is whole, and stands still.
// @ts-check

/** How often the node is asked for news, in milliseconds. */
const NEWS_EVERY_MS = 3000;
/** The path under which the node is served, without the final slash: empty unless a proxy adds one. */
const ROOT = new URL('..', import.meta.url).pathname.replace(/\/$/, '');
/** Where the token is kept until the browser's tab is closed. One proxy may serve several nodes. */
const TOKEN = `quorate-token${ROOT}`;

const now = /** @type {HTMLElement} */ (document.getElementById('now'));
const live = /** @type {HTMLElement} */ (document.getElementById('live'));
const lost = /** @type {HTMLElement} */ (document.getElementById('lost'));
const forget = /** @type {HTMLButtonElement} */ (document.getElementById('forget'));

/** What the page is about: the node with its first store, or `/stores/NAME`. */
const about = location.pathname.replace(/\/$/, '');

/**
 * What the node last said of each section: only what is new is put into the page.
 * @type {Map<string, string>}
 */
const said = new Map([...now.children].map((section) => [section.id, section.outerHTML]));

/**
 * Asks the node, as the bearer of the token if there is one.
 * @param {string} path
 * @param {{ method?: string, headers?: Record<string, string>, body?: string | Uint8Array }} [request]
 * @returns {Promise<Response>}
 */
async function ask(path, request = {}) {
  const headers = new Headers(request.headers);
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.set('Authorization', `Bearer ${token}`);
  const unknown = request.method ? '; whether the change was made is not known' : '';
  const answer = await fetch(path, /** @type {RequestInit} */ ({ ...request, headers })).catch(() => {
    throw new Error(`the node does not answer${unknown}`);
  });
  if (answer.ok) return answer;
  if (answer.status === 412) throw new Error('somebody has changed it since: look again');
  const problem = await answer.json().catch(() => ({}));
  throw new Error(problem.detail ?? `HTTP ${answer.status}${answer.status >= 500 ? unknown : ''}`);
}

/** Brings the page up to date, and leaves alone what somebody is typing in or has marked. */
async function refresh() {
  const answer = await ask(`${about}/page/now${location.search}`);
  const news = new DOMParser().parseFromString(await answer.text(), 'text/html').body;
  if (document.getElementById('locked')) now.replaceChildren();
  for (const section of [...news.children]) {
    const html = section.outerHTML;
    const old = document.getElementById(section.id);
    if (old && (said.get(section.id) === html || isUsed(old))) continue;
    said.set(section.id, html);
    if (old) replace(old, section);
    else now.append(section);
  }
  document.title = `${document.getElementById('well')?.dataset.title} · Quorate`;
  live.textContent = `Live, ${new Date().toLocaleTimeString()}`;
  lost.textContent = '';
  forget.hidden = !sessionStorage.getItem(TOKEN);
}

/**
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
 * Puts a new section in an old one's place. What was open stays open, and the focus stays where it was.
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
 * Puts what a form says at the key that it names.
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
  await ask(`${ROOT}/v1/stores/${store}/key?${key}`, { method: 'PUT', headers, body });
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
 * Does what a form is for, and says beside its button how that went.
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
    output.textContent = puts ? 'Done.' : '';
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

/** Asks for news again and again, while somebody can see them. */
async function follow() {
  const isLocked = document.getElementById('locked') !== null;
  if (!document.hidden && (!isLocked || sessionStorage.getItem(TOKEN))) {
    try {
      await refresh();
    } catch (error) {
      const why = error instanceof TypeError ? 'the node does not answer' : /** @type {Error} */ (error).message;
      const text = `What stands here is no longer live: ${why}.`;
      // Said once, not with each attempt.
      if (lost.textContent !== text) lost.textContent = text;
      live.textContent = '';
    }
  }
  setTimeout(follow, NEWS_EVERY_MS);
}

document.addEventListener('submit', submit);
document.addEventListener('visibilitychange', () => {
  if (!document.hidden) refresh().catch(() => {});
});
forget.addEventListener('click', () => {
  sessionStorage.removeItem(TOKEN);
  location.reload();
});
follow();
