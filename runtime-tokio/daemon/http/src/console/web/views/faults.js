// The faults that `quorate dev` injects into its nodes.

import { send } from '../lib/api.js';
import { capitalized, quorate } from '../lib/format.js';
import { watch } from '../lib/live.js';
import { nodeName } from '../lib/status.js';
import { ask } from '../parts/dialog.js';
import { button, loaded, panel } from '../parts/layout.js';
import { table } from '../parts/table.js';
import { badge } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

const PATH = '/v1/dev/nodes';
/**
 * What each action does, and the result.
 * @type {Record<string, [string, string]>}
 */
const ACTIONS = {
  kill: ['It gets SIGKILL, and its applications fail over.', 'was killed'],
  pause: ['It is frozen with SIGSTOP, like a stalled machine.', 'is paused'],
  partition: ['It is cut off from the other nodes. Its clients can still reach it.', 'is partitioned'],
  start: ['It starts with the data that it had.', 'has started'],
  resume: ['It continues where it was frozen.', 'has resumed'],
  heal: ['Every node is started, resumed and reconnected.', 'is running'],
};
/** @type {Record<string, string[]>} */
const OFFERED = { running: ['kill', 'pause', 'partition'], paused: ['resume'], stopped: ['start'] };

/** @typedef {Reply<'listDevNodes'>[number]} DevNode */

/** @param {Status} status */
export function faults(status) {
  const here = nodeName(status.node);
  const actions = (/** @type {DevNode} */ { name, state }) =>
    (OFFERED[state] ?? [])
      // Nobody would be left to show the result.
      .filter((it) => name !== here || it === 'partition')
      .map((it) => button(capitalized(it), () => inject(it, name)));
  const note = html`<small>Kill or pause it from another node's console.</small>`;
  const list = (/** @type {DevNode[]} */ nodes) =>
    table(nodes, [
      ['Node', (it) => (it.name === here ? it.name : html`<a href="${it.http}/console/">${it.name}</a>`)],
      ['Process', (it) => badge(it.state)],
      ['Faults', (it) => html`<div class="actions">${actions(it)}${it.name === here ? note : nothing}</div>`],
    ]);
  return panel(
    'Inject faults',
    loaded(watch(PATH), list),
    button('Heal all', () => inject('heal')),
  );
}

/**
 * @param {string} action
 * @param {string} [node]
 */
function inject(action, node) {
  const [text, result] = ACTIONS[action];
  ask({
    title: `${capitalized(action)} ${node ?? 'all nodes'}?`,
    text,
    verb: capitalized(action),
    command: () => quorate('dev', action, ...(node ? [node] : [])),
    run: () => send('POST', PATH, { action, node }).then(() => `${node ?? 'Every node'} ${result}.`),
  });
}
