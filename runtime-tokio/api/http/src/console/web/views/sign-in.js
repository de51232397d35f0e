// Who is signed in, and the sign-in form.

import { CONSOLE, get, hasStatus, IS_SECONDARY, STORE, savedToken, saveToken } from '../lib/api.js';
import { capitalized } from '../lib/format.js';
import { poll, refresh, SLOW_POLL_MS } from '../lib/live.js';
import { LOGO } from '../parts/icons.js';
import { command, notice } from '../parts/layout.js';
import { sentence } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** Why the last token was refused. */
let refusal = '';

/**
 * 421: without a token, the node does not trust a host name.
 * @param {unknown} error
 */
export function needsSignIn(error) {
  return hasStatus(error, 401, 403, 421);
}

/** @returns {import('../lib/live.js').Live<Session>} */
export function watchSession() {
  const load = (/** @type {AbortSignal} */ signal) => {
    const token = savedToken();
    return get(`${CONSOLE}/session`, signal).catch((error) => {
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
    <p class="quiet">The node's owner needs no token in a browser on the node's machine, without a proxy or an SSH
      tunnel, and can create one for you:</p>
    ${command(`${create} --read-only`)} ${command(IS_SECONDARY ? create : `${create} --admin`)}
  </form></main>`;
}
