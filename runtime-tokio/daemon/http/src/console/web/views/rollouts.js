// Signed releases, and their progress on this node.

import { hasStatus, send } from '../lib/api.js';
import { quorate, short } from '../lib/format.js';
import { SLOW_POLL_MS, watch } from '../lib/live.js';
import { ask } from '../parts/dialog.js';
import { button, empty, heading, loaded, panel, tiles } from '../parts/layout.js';
import { table } from '../parts/table.js';
import { badge, sentence } from '../parts/text.js';
import { html } from '../vendor/lit-html/lit-html.js';

/** @param {Context} context */
export function rolloutsView({ session }) {
  /** @type {import('../lib/live.js').Live<Rollouts>} */
  const live = watch('/v1/rollouts');
  const isOff = hasStatus(live.error, 409);
  return html`${heading({
    title: 'Rollouts',
    summary: 'Releases that a quorum of maintainers has signed.',
    state: live.data?.held ? badge('paused') : undefined,
    actions: session.owner && live.data && [button('Pause', hold), button('Resume', resume)],
  })}
  ${isOff ? empty('This node takes no part in rollouts.', 'quorate up --rollout CONFIG') : loaded(live, (it) => details(it, session.owner))}`;
}

/**
 * @param {Rollouts} rollouts
 * @param {boolean} mayAct
 */
function details({ network, installed, quorum, held, maintainers, proposals }, mayAct) {
  /** @type {import('../lib/live.js').Live<Alias[]>} */
  const { data: aliases = [] } = watch('/v1/aliases', SLOW_POLL_MS);
  const signer = (/** @type {string} */ id) => aliases.find((it) => it.who === id)?.name ?? short(id);
  const releases = table(proposals.toReversed(), [
    ['Release', (it) => `${it.action} ${it.version}`],
    [
      'Votes',
      (it) => html`${it.signed_by.length} of ${quorum} required <small>${it.signed_by.map(signer).join(', ')}</small>`,
    ],
    [
      'On this node',
      (it) =>
        html`${badge(progress(it, held))} <small>${sentence(it.outcome?.reason || it.inadmissible || '')}</small>`,
    ],
    mayAct && [
      'Actions',
      (it) =>
        it.outcome && !['running', 'success'].includes(it.outcome.outcome) && button('Retry', () => retry(it.version)),
    ],
  ]);
  return [
    tiles([
      { label: 'Installed artifact', value: installed ? short(installed) : 'None' },
      { label: 'Network', value: network },
      { label: 'Maintainers', value: maintainers.length, note: `A release needs ${quorum}` },
    ]),
    panel('Releases', proposals.length > 0 ? releases : empty('No release has been signed yet.')),
  ];
}

/**
 * @param {Release} release
 * @param {boolean} isHeld
 */
function progress({ outcome, inadmissible, halted, has_quorum }, isHeld) {
  if (outcome) return outcome.outcome;
  if (inadmissible) return 'cannot run';
  if (halted) return 'halted';
  if (!has_quorum) return 'waiting for votes';
  return isHeld ? 'paused' : 'in progress';
}

function hold() {
  ask({
    title: 'Pause rollouts on this node?',
    text: 'It starts no release until rollouts are resumed.',
    verb: 'Pause',
    command: () => quorate('rollout', 'hold'),
    run: () => send('POST', '/v1/rollout/hold').then(() => 'Rollouts are paused.'),
  });
}

function resume() {
  ask({
    title: 'Resume rollouts on this node?',
    text: 'It runs the release that has a quorum, even one that was halted by failures on other nodes.',
    verb: 'Resume',
    isDestructive: true,
    command: () => quorate('rollout', 'resume'),
    run: () => send('POST', '/v1/rollout/resume').then(() => 'Rollouts are resumed.'),
  });
}

/** @param {string} version */
function retry(version) {
  ask({
    title: `Run ${version} again?`,
    text: "The release's command runs once more on this node.",
    verb: 'Retry',
    isDestructive: true,
    command: () => quorate('rollout', 'retry', '--version', version),
    run: () => send('POST', '/v1/rollout/retry', { version }).then(() => `${version} runs again.`),
  });
}
