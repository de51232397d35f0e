// The instances of one service.

import { href } from '../lib/address.js';
import { send, url } from '../lib/api.js';
import { quorate } from '../lib/format.js';
import { watch } from '../lib/live.js';
import { nodeName } from '../lib/status.js';
import { ask } from '../parts/dialog.js';
import { button, empty, heading, loaded, needsLeader } from '../parts/layout.js';
import { pagedTable } from '../parts/table.js';
import { appLink, badge, NONE, nodeLink, sentence, tags } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { OUTDATED } from './services.js';

/** @param {Context} context */
export function serviceView({ session, status, hasLeader, path }) {
  const [name] = path;
  const labels = (/** @type {ServiceInstance} */ it) => [
    ...it.tags,
    ...Object.entries(it.meta).map((pair) => pair.join('=')),
  ];
  const address = (/** @type {ServiceInstance} */ it) =>
    `${it.address.includes(':') ? `[${it.address}]` : it.address}:${it.port}`;
  const action = (/** @type {ServiceInstance} */ it) =>
    it.ttl || it.node === status.node
      ? button('Deregister', () => deregister(it), 'danger')
      : html`<small>Deregister it on ${nodeName(it.node)}, which checks it.</small>`;
  const list = (/** @type {Reply<'findInstances'>} */ { instances }) => {
    if (instances.length === 0) return empty('This service has no instances.');
    return pagedTable({
      label: 'Filter by node, tag or metadata',
      rows: instances,
      text: (it) => [it.id, address(it), it.state, nodeName(it.node), ...labels(it)].join(' '),
      columns: [
        ['Address', (it) => html`<code>${address(it)}</code>`],
        ['State', (it) => html`${badge(it.state)} ${it.why && html`<small>${sentence(it.why)}</small>`}`],
        ['Node', (it) => nodeLink(it.node)],
        ['Application', (it) => (it.app ? appLink(it.app) : NONE)],
        ['Tags', (it) => tags(labels(it))],
        session.writes && hasLeader && ['Actions', (it) => !it.app && action(it)],
      ],
    });
  };
  return html`${heading({ title: name, parent: ['Services', href(['services'])] })}
    ${hasLeader ? nothing : needsLeader(OUTDATED)}
    ${loaded(watch(url`/v1/services/${name}/instances?all=true`), list)}`;
}

/** @param {ServiceInstance} instance */
function deregister({ service, id }) {
  ask({
    title: `Deregister ${id}?`,
    text: `Clients of ${service} no longer find this instance. The program itself keeps running.`,
    verb: 'Deregister',
    isDestructive: true,
    command: () => quorate('service', 'deregister', service, id),
    run: () => send('DELETE', url`/v1/services/${service}/instances/${id}`).then(() => `${id} was deregistered.`),
  });
}
