// The cluster's backups, and this node's schedule and latest backup.

import { send } from '../lib/api.js';
import { capitalized, duration, number, quorate, size, utc } from '../lib/format.js';
import { watch } from '../lib/live.js';
import { ask } from '../parts/dialog.js';
import { button, empty, facts, heading, loaded, notice, panel } from '../parts/layout.js';
import { sentence, time } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

/** @param {Context} context */
export function backupsView({ session, status }) {
  /** @type {import('../lib/live.js').Live<BackupStatus>} */
  const live = watch('/v1/backup/schedule');
  const location = live.data?.location;
  const mirrored = status.health.mirror_backup;
  const ofMirror = mirrored && panel('Mirrored stores', facts([['Latest backup', sentence(mirrored)]]));
  return html`${heading({
    title: 'Backups',
    summary: "A backup has all stores, the registry and the applications' data.",
    actions: session.owner && location && button('Back up now', () => backUp(location), 'primary'),
  })}${ofCluster(status.health.backups)}${ofMirror ?? nothing}${loaded(live, details)}`;
}

/** @param {Health['backups']} coverage */
function ofCluster(coverage) {
  if (!coverage) return nothing;
  if (!coverage.location) {
    return panel('Backups of the cluster', empty('They are off.', 'quorate backup enable s3://BUCKET/PREFIX'));
  }
  /** @type {Parameters<typeof facts>[0]} */
  const rows = [['Location', html`<code>${coverage.location}</code>`]];
  for (const { app, state, current_ms, error } of coverage.parts) {
    const reach = current_ms ? `up to ${utc(current_ms)} UTC` : 'nothing yet';
    rows.push([app ?? 'Cluster', `${capitalized(state)}, ${reach}${error ? `: ${error}` : ''}`]);
  }
  return panel('Backups of the cluster', facts(rows));
}

/** @param {BackupStatus} backups */
function details({ location, every_ms, failures, error, last }) {
  const latest =
    last &&
    facts([
      ['Made', html`${utc(last.created_ms)} UTC, ${time(last.created_ms)}`],
      ['Size', size(last.bytes)],
      ['Location', html`<code>${last.location}</code>`],
      ['Id', html`<code>${last.id}</code>`],
    ]);
  const schedule =
    location &&
    facts([
      ['Location', html`<code>${location}</code>`],
      ['Every', every_ms && duration(every_ms)],
      ['Failures', number(failures)],
    ]);
  return [
    error ? notice('bad', sentence(capitalized(error))) : nothing,
    panel(
      'Latest backup of this node',
      latest ?? empty('This node has made none.', 'quorate backup create /var/backups/quorate/'),
    ),
    panel(
      'Schedule of this node',
      schedule ?? empty(sentence('There is none. The setting `backup` names a folder or a bucket.')),
    ),
  ];
}

/** @param {string} location */
function backUp(location) {
  ask({
    title: 'Back up now?',
    text: `The scheduled backup to ${location} runs now. Older backups beyond the retention are deleted, as after any other.`,
    verb: 'Back up',
    command: () => quorate('backup', 'create'),
    run: async () => {
      /** @type {Reply<'runBackup'>} */
      const { bytes, complete, missing } = await send('POST', '/v1/backup/schedule');
      if (!complete) throw new Error(`the backup was written, but lacks: ${missing.join('; ')}`);
      return `Backed up ${size(bytes)}.`;
    },
  });
}
