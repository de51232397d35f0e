// The sign-in form.

import { savedToken, saveToken } from '../lib/api.js';
import { capitalized } from '../lib/format.js';
import { refresh } from '../lib/live.js';
import { LOGO } from '../parts/icons.js';
import { command, notice } from '../parts/layout.js';
import { sentence } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** @param {SubmitEvent} event */
function submit(event) {
  event.preventDefault();
  saveToken(String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get('token')).trim());
  refresh();
}

/** @param {Error} refusal */
export function signInView(refusal) {
  // The pattern admits only what a header can carry.
  return html`<main class="alone"><form class="panel" @submit=${submit}>
    <p class="brand">${LOGO}Quorate</p>
    <h1>Sign in</h1>
    <label class="field"><span>Access token</span>
      <input name="token" type="password" required pattern="[ -~]+" autocomplete="off">
    </label>
    <div role="alert">${savedToken() ? notice('bad', sentence(capitalized(refusal.message))) : nothing}</div>
    <button class="primary">Sign in</button>
    <p class="quiet">The node's owner needs no token in a browser on the node's machine, and can create one for you:</p>
    ${command('quorate token create NAME --read-only')}
  </form></main>`;
}
