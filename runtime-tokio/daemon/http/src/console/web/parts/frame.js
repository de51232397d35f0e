// What surrounds every view: the navigation, the verdict, and who is signed in.

import { href } from '../lib/address.js';
import { IS_SECONDARY, ROOT, STORE, saveToken } from '../lib/api.js';
import { redraw } from '../lib/live.js';
import { nodeName } from '../lib/status.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { icon, LOGO } from './icons.js';
import { button, notice } from './layout.js';
import { badge } from './text.js';

/** @typedef {{ id: import('./icons.js').Icon, label: string, isUsed: boolean, isCurrent: boolean }} Link */

let isMenuOpen = false;

/** @param {boolean} isOpen */
export function setMenu(isOpen) {
  isMenuOpen = isOpen;
  redraw();
}

export function focusView() {
  document.querySelector('main')?.focus({ preventScroll: true });
}

/**
 * @param {{ links: Link[], session: Session, status: import('../lib/live.js').Live<Status>, view: unknown }} parts
 */
export function frame({ links, session, status, view }) {
  const unused = links.filter((it) => !it.isUsed && !it.isCurrent);
  const lost = status.data && status.error;
  return html`<button class="skip" @click=${focusView}>Skip to the content</button>
    <header class="side ${isMenuOpen ? 'open' : ''}">
      <div class="top">
        <a class="brand" href="#/">${LOGO}Quorate</a>
        ${status.data ? html`<a class="verdict" href="#/">${badge(status.data.health.verdict)}</a>` : nothing}
        <button class="menu" aria-label="Menu" aria-expanded=${isMenuOpen} @click=${() => setMenu(!isMenuOpen)}>
          ${icon('menu')}
        </button>
      </div>
      <nav aria-label="Sections">
        ${links.filter((it) => !unused.includes(it)).map(link)}
        ${unused.length > 0 ? html`<details><summary>Not in use</summary>${unused.map(link)}</details>` : nothing}
      </nav>
      ${identity(session, status.data)}
    </header>
    <main tabindex="-1">
      <div role="alert">${lost ? notice('bad', `The console is no longer updating: ${lost.message}.`) : nothing}</div>
      ${view}
    </main>`;
}

/** @param {Link} section */
function link({ id, label, isCurrent }) {
  return html`<a href=${href([id])} aria-current=${isCurrent ? 'page' : nothing}>${icon(id)}${label}</a>`;
}

/**
 * @param {Session} session
 * @param {Status} [status]
 */
function identity(session, status) {
  const signOut = () => {
    saveToken(null);
    location.reload();
  };
  const rights = session.owner ? 'admin' : session.writes ? 'may change keys' : 'read-only';
  return html`<div class="identity">
    ${status ? html`<p>Served by <b>${nodeName(status.node)}</b>, version ${status.version}</p>` : nothing}
    ${IS_SECONDARY ? html`<p>The store <b>${STORE}</b> of <a href="${ROOT}/console/">this node</a></p>` : nothing}
    <p>${session.token ? html`Signed in as <b>${session.token}</b>, ${rights}` : "You are the node's owner"}</p>
    <p><a href="${ROOT}/v1/openapi.json">API</a> · <a href="${ROOT}/metrics">Metrics</a> ·
      <a href="${ROOT}/readyz?verbose">Readiness</a></p>
    ${button('Sign out', signOut)}
  </div>`;
}
