// The holder of a lock or an election. The status view lists them.

import { href } from '../../lib/address.js';
import { hasStatus, send } from '../../lib/api.js';
import { toHex } from '../../lib/bytes.js';
import { quorate } from '../../lib/format.js';
import { watch } from '../../lib/live.js';
import { nodeName } from '../../lib/status.js';
import { ask } from '../../parts/dialog.js';
import { button, empty, facts, loaded } from '../../parts/layout.js';
import { filter } from '../../parts/table.js';
import { nodeLink, valueText } from '../../parts/text.js';
import { html, nothing } from '../../vendor/lit-html/lit-html.js';
import { MAX_CELL_CHARS } from './value.js';

/** @param {Context} context */
export function lockLookup({ session, query, hasLeader }) {
  const name = query.get('q') ?? '';
  /** @type {import('../../lib/live.js').Live<LockState> | undefined} */
  const live = name && hasLeader ? watch(`/v1/registry/name?name_hex=${toHex(name)}`) : undefined;
  const holder = live?.data?.holder;
  /** @type {unknown} */
  let content = empty(html`Enter a name. The <a href=${href(['status'])}>status view</a> lists the locks.`);
  if (live) content = hasStatus(live.error, 404) ? empty('Nobody holds it or waits for it.') : loaded(live, details);
  return html`<div class="panel">
    <header>${filter('Name of a lock or election')}
      <div class="actions">
        ${holder && session.owner ? button('Step down', () => stepDown(name, holder.node), 'danger') : nothing}
      </div>
    </header>
    ${content}
  </div>`;
}

/** @param {LockState} lock */
function details({ holder, waiting }) {
  return facts([
    ['Holder', holder ? nodeLink(holder.node) : 'none'],
    ['Fencing token', holder?.token],
    ['Lease', holder?.lease],
    ['Value', holder?.value ? valueText(holder.value, MAX_CELL_CHARS) : undefined],
    ['Waiting', waiting],
  ]);
}

/**
 * @param {string} name
 * @param {string} node
 */
function stepDown(name, node) {
  ask({
    title: 'Ask the holder to step down?',
    text: `The holder on ${nodeName(node)} stops its work and releases the lock. The next candidate, if any, takes over.`,
    verb: 'Step down',
    isDestructive: true,
    command: () => quorate('stepdown', name),
    run: () => send('POST', '/v1/registry/stepdown', { name }).then(() => 'The holder has stepped down.'),
  });
}
