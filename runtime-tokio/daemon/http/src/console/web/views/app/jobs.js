// An application's scheduled jobs, with their latest runs and their output.

import { url } from '../../lib/api.js';
import { duration } from '../../lib/format.js';
import { watch } from '../../lib/live.js';
import { empty, loaded, panel } from '../../parts/layout.js';
import { table } from '../../parts/table.js';
import { badge, NONE, nodeLink, time } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';
import { outputOf } from './logs.js';

const MAX_RUNS = 5;
const OUTPUT_LINES = 50;

/**
 * @param {App} app
 * @param {Context} context
 */
export function jobsTab({ name, deployment }, { session }) {
  const output = (/** @type {string} */ job, /** @type {string | undefined} */ node) => {
    const path = url`/v1/apps/${name}/job-logs?job=${job}&lines=${OUTPUT_LINES}` + (node ? url`&node=${node}` : '');
    return session.owner ? loaded(watch(path), (it) => outputOf(it, `Output of ${job}`)) : nothing;
  };
  const job = (/** @type {Job} */ { name, schedule, time_zone, runs }) =>
    panel(
      `Job ${name}`,
      runs.length > 0 ? [history(runs), output(name, runs.at(-1)?.node)] : empty('It has not run yet.'),
      html`<small><code>${schedule}</code> in ${time_zone}</small>`,
    );
  const releaseMs = deployment?.release_ms;
  return [
    deployment?.jobs.map(job),
    releaseMs
      ? panel('Release command', output('release', undefined), html`<small>started ${time(releaseMs)}</small>`)
      : nothing,
  ];
}

/** @param {JobRun[]} runs */
function history(runs) {
  return table(runs.slice(-MAX_RUNS).reverse(), [
    ['Started', (it) => time(it.started_ms)],
    ['Node', (it) => nodeLink(it.node)],
    ['Result', (it) => badge(it.outcome)],
    ['Exit code', (it) => it.code?.toString() ?? NONE],
    ['Duration', (it) => (it.ended_ms ? duration(it.ended_ms - it.started_ms) : NONE)],
  ]);
}
