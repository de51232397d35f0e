// Draws the view that the address names, whenever the address or any live data changes.

import { current, resolveAliases } from './lib/address.js';
import { capitalized } from './lib/format.js';
import { drawWith, refresh } from './lib/live.js';
import { watchStatus } from './lib/status.js';
import { suspendDialogs } from './parts/dialog.js';
import { focusView, frame, setMenu } from './parts/frame.js';
import { empty, heading, loaded } from './parts/layout.js';
import { SECTIONS, usedSections } from './sections.js';
import { html, render } from './vendor/lit-html/lit-html.js';
import { followLink, needsSignIn, signInView, watchSession } from './views/sign-in.js';

function page() {
  const session = watchSession();
  if (session.data || session.error) suspendDialogs(needsSignIn(session.error));
  if (needsSignIn(session.error)) {
    document.title = 'Sign in · Quorate';
    return signInView();
  }
  if (!session.data) return html`<main class="alone">${loaded(session, () => '')}</main>`;
  return signedIn(session.data);
}

/** @param {Session} session */
function signedIn(session) {
  const { path, query } = current();
  const [id = SECTIONS[0].id, ...rest] = path;
  const sections = SECTIONS.filter((it) => session.owner || !it.needsOwner);
  const section = sections.find((it) => it.id === id);
  const status = watchStatus();
  const health = status.data?.health;
  const hasLeader = !health?.quorum || health.quorum.leader !== null;
  const context = status.data && { session, status: status.data, hasLeader, path: rest, query };
  const used = context && usedSections(context);
  const links = sections.map((it) => ({ ...it, isCurrent: it === section, isUsed: used?.includes(it) ?? false }));
  const warning = health && health.verdict !== 'healthy' ? `${capitalized(health.verdict)} · ` : '';
  document.title = `${warning}${section?.label ?? 'Not found'} · Quorate`;
  const show = (rest.length > 0 ? section?.detail : section?.view) ?? notFoundView;
  return frame({ links: used ? links : [], session, status, view: context ? show(context) : loaded(status, () => '') });
}

function notFoundView() {
  return [heading({ title: 'Not found' }), empty('There is no such view, or you may not see it.')];
}

await followLink();
resolveAliases();
addEventListener('hashchange', () => {
  // A link that is pasted into an open console does not load the page again.
  followLink().then((wasLink) => wasLink && location.reload());
  resolveAliases();
  setMenu(false);
  scrollTo(0, 0);
  focusView();
});
document.addEventListener('visibilitychange', () => document.hidden || refresh());
document.addEventListener('keydown', (event) => {
  const isTyping = event.target instanceof Element && event.target.closest('input, textarea, select, dialog');
  const search = document.querySelector('input[type=search]');
  if (event.key !== '/' || isTyping || !(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
});
drawWith(() => render(page(), /** @type {HTMLElement} */ (document.getElementById('console'))));
