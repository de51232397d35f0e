// Applications that are replicated to or from other sites.

import { hasStatus, send, url } from '../lib/api.js';
import { capitalized, duration, quorate, short } from '../lib/format.js';
import { watch } from '../lib/live.js';
import { ask, revealed } from '../parts/dialog.js';
import { button, empty, facts, heading, loaded, needsLeader, notice, panel } from '../parts/layout.js';
import { table } from '../parts/table.js';
import { badge, joined, NONE, nodeLink, sentence } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** @param {Context} context */
export function zonesView({ session, status, hasLeader }) {
  const { apps } = status.health;
  const list = (/** @type {Zone[]} */ zones) =>
    zones.length > 0
      ? zones.map((it) => zone(it, session.owner))
      : empty('No application is replicated to another site.');
  const actions = [
    apps.length > 0 ? button('Invite a standby', () => invite(apps)) : nothing,
    button('Follow a zone', follow),
  ];
  return html`${heading({
    title: 'Zones',
    summary: 'Applications with a standby cluster at another site, for disaster recovery.',
    actions: session.owner && hasLeader && actions,
  })}${hasLeader ? loaded(watch('/v1/zones'), list) : needsLeader('The state of zones is unknown.')}`;
}

/**
 * @param {Zone} zone
 * @param {boolean} mayAct
 */
function zone(
  { name, state, owner, epoch, on_partition, warning, others, copies, services = [], events = [] },
  mayAct,
) {
  const replicas = table(copies, [
    ['Replica', (it) => nodeLink(it.node)],
    [
      'State',
      (it) => (it.whole && it.current ? badge('current', 'good') : badge(it.whole ? 'behind' : 'incomplete', 'warn')),
    ],
    ['Lag', (it) => (it.lag_ms == null ? NONE : `at most ${duration(it.lag_ms)}`)],
    copies.some((it) => it.why) && ['Problem', (it) => sentence(it.why ?? '')],
  ]);
  const content = [
    warning ? notice('warn', sentence(warning)) : nothing,
    facts([
      ['This zone', badge(state)],
      ['Primary zone', html`<code>${short(owner)}</code>, epoch ${epoch}`],
      ['Partition policy', on_partition],
      ['Shared', [...services, ...events].join(', ') || undefined],
      ['Other zones', joined(others, (it) => html`<code>${short(it.zone)}</code>`)],
    ]),
    copies.length > 0 ? replicas : nothing,
  ];
  const actions = [
    state === 'follows' ? button('Promote', () => promote(name)) : nothing,
    state === 'owns' ? button('Stop replicating', () => part(name), 'danger') : nothing,
  ];
  return panel(name, content, mayAct && actions);
}

/** @param {AppHealth[]} apps */
function invite(apps) {
  ask({
    title: 'Invite a standby zone',
    text: "Whoever has the ticket can replicate the application's data, and take the application over.",
    verb: 'Create ticket',
    fields: [{ name: 'name', label: 'Application', options: apps.map((it) => [it.name, it.name]) }],
    command: ({ name }) => quorate('zone', 'invite', name),
    run: async ({ name }) => {
      /** @type {Reply<'inviteZone'>} */
      const { ticket } = await send('POST', url`/v1/zones/${name}/invite`);
      return revealed('Zone ticket', ticket);
    },
  });
}

function follow() {
  ask({
    title: 'Follow a zone',
    text: "This cluster becomes a standby for another cluster's application, and replicates its data.",
    verb: 'Follow',
    fields: [{ name: 'ticket', label: 'Zone ticket' }],
    command: () => quorate('zone', 'follow', 'TICKET'),
    run: async ({ ticket }) => {
      /** @type {Reply<'followZone'>} */
      const { name } = await send('POST', '/v1/zone/follow', { ticket: ticket.trim() });
      return `Following ${name}.`;
    },
  });
}

/**
 * Tries a switchover, and offers a failover only if that is refused.
 * @param {string} name
 */
function promote(name) {
  const path = url`/v1/zones/${name}/promote`;
  const done = () => `This zone is the primary of ${name}.`;
  /** @type {(refusal: Error) => import('../parts/dialog.js').Action} */
  const failover = (refusal) => ({
    title: `Fail ${name} over to this zone?`,
    text: html`${notice('warn', sentence(capitalized(refusal.message)))}
      <p>Commits that have not reached this zone are lost. If the other zone still runs the application, both may run it.</p>`,
    verb: 'Fail over',
    isDestructive: true,
    command: () => quorate('zone', 'promote', name, '--yes'),
    run: () => send('POST', `${path}?yes=true`).then(done),
  });
  ask({
    title: `Make this zone the primary of ${name}?`,
    text: 'The application stops in the other zone and starts here, but only if every commit has been replicated.',
    verb: 'Switch over',
    isDestructive: true,
    command: () => quorate('zone', 'promote', name, '--lossless'),
    run: () =>
      send('POST', `${path}?lossless=true`).then(done, (error) =>
        hasStatus(error, 409) ? failover(error) : Promise.reject(error),
      ),
  });
}

/** @param {string} name */
function part(name) {
  ask({
    title: `Stop replicating ${name}?`,
    text: 'Its zone tickets are revoked, and it can no longer fail over between this site and the others.',
    verb: 'Stop replicating',
    isDestructive: true,
    command: () => quorate('zone', 'part', name),
    run: () => send('POST', url`/v1/zones/${name}/part`).then(() => `${name} is no longer replicated.`),
  });
}
