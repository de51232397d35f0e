// Who is signed in, and the sign-in form.

import { CONSOLE, get, hasStatus, IS_SECONDARY, parse, request, STORE, savedToken, saveToken } from '../lib/api.js';
import { capitalized } from '../lib/format.js';
import { poll, refresh, SLOW_POLL_MS } from '../lib/live.js';
import { LOGO } from '../parts/icons.js';
import { command, notice } from '../parts/layout.js';
import { sentence } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** Why the last token was refused. */
let refusal = '';

/** @param {unknown} error */
export function needsSignIn(error) {
  return hasStatus(error, 401, 403);
}

/** Exchanges the code of a sign-in link for a token, if the address has one. Returns whether it had. */
export async function followLink() {
  const code = /^#code=(\w+)$/.exec(location.hash)?.[1];
  if (!code) return false;
  history.replaceState(null, '', '#/overview');
  try {
    const response = await request('POST', '/console/sign-in', { headers: { Authorization: `Bearer ${code}` } });
    /** @type {Reply<'consoleSignIn'>} */
    const { token } = await parse(response);
    saveToken(token);
    refusal = '';
  } catch (error) {
    refusal = capitalized(/** @type {Error} */ (error).message);
  }
  return true;
}

/** @returns {import('../lib/live.js').Live<Session>} */
export function watchSession() {
  const load = (/** @type {AbortSignal} */ signal) => {
    const token = savedToken();
    /** @type {Promise<Session>} */
    const session = get(`${CONSOLE}/session`, signal);
    return session.catch((error) => {
      // A refused token is forgotten, because the node counts and logs every attempt with it.
      if (token && token === savedToken() && needsSignIn(error)) {
        saveToken(null);
        refusal = capitalized(error.message);
      }
      throw error;
    });
  };
  return poll('session', load, SLOW_POLL_MS);
}

/** @param {SubmitEvent} event */
function submit(event) {
  event.preventDefault();
  refusal = '';
  saveToken(String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get('token')).trim());
  refresh();
}

export function signInView() {
  const create = `quorate ${IS_SECONDARY ? `--store ${STORE} ` : ''}token create NAME`;
  // The pattern admits only what a header can carry.
  return html`<main class="alone"><form class="panel" @submit=${submit}>
    <p class="brand">${LOGO}Quorate</p>
    <h1>Sign in${IS_SECONDARY ? ` to ${STORE}` : ''}</h1>
    <label class="field"><span>Access token</span>
      <input name="token" type="password" required pattern="[ -~]+" autocomplete="off">
    </label>
    <div role="alert">${refusal ? notice('bad', sentence(refusal)) : nothing}</div>
    <button class="primary">Sign in</button>
    <p class="quiet">The node's owner signs in with the first command, and can create a token for you:</p>
    ${command('quorate console')}
    ${command(`${create} --read-only`)} ${command(IS_SECONDARY ? create : `${create} --admin`)}
  </form></main>`;
}
