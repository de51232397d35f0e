// The requests that all ingresses have served for an application: their rate, errors and latency.

import { href } from '../../lib/address.js';
import { url } from '../../lib/api.js';
import { capitalized } from '../../lib/format.js';
import { watch } from '../../lib/live.js';
import { MILLISECONDS, PER_SECOND } from '../../lib/scales.js';
import { graph, graphOfSeries } from '../../parts/graph.js';
import { loaded, notice, panel } from '../../parts/layout.js';
import { sentence } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';

/** The interval over which the ingresses count. */
const TRAFFIC_POLL_MS = 5000;

/**
 * @param {App} app
 * @param {Context} context
 */
export function traffic({ name, deployment }, { session }) {
  if (!deployment?.urls.length) return nothing;
  const log = html`<a href=${href(['apps', name, 'logs'], { log: 'access' })}>Access log</a>`;
  return panel('Traffic', loaded(watch(url`/v1/apps/${name}/traffic`, TRAFFIC_POLL_MS), graphs), session.owner && log);
}

/** @param {Traffic} traffic */
function graphs({ interval_ms, samples, problems = [] }) {
  const rate = (/** @type {'requests' | 'client_errors' | 'server_errors'} */ field) =>
    samples.map((it) => ({ atMs: it.at_ms, value: (1000 * it[field]) / interval_ms }));
  const latency = (/** @type {'p50_us' | 'p95_us' | 'p99_us'} */ field) =>
    samples.flatMap(({ at_ms, [field]: us }) => (typeof us === 'number' ? { atMs: at_ms, value: us / 1000 } : []));
  /** @type {import('../../parts/graph.js').Series[]} */
  const errors = [
    { name: '4xx', tone: 'warn', samples: rate('client_errors') },
    { name: '5xx', tone: 'bad', samples: rate('server_errors') },
  ];
  /** @type {import('../../parts/graph.js').Series[]} */
  const percentiles = [
    { name: 'p50', samples: latency('p50_us') },
    { name: 'p95', tone: 'idle', samples: latency('p95_us') },
    { name: 'p99', tone: 'warn', samples: latency('p99_us') },
  ];
  const times = samples.map((it) => it.at_ms);
  return html`${problems.map((it) => notice('warn', sentence(capitalized(it))))}
    <div class="graphs three">
      ${graph('Requests', rate('requests'), PER_SECOND)} ${graphOfSeries('Errors', errors, PER_SECOND)}
      ${graphOfSeries('Latency until the response begins', percentiles, MILLISECONDS, times)}
    </div>`;
}
