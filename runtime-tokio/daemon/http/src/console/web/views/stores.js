// The mesh's stores.

import { href } from '../lib/address.js';
import { send } from '../lib/api.js';
import { number, quorate, short } from '../lib/format.js';
import { watch } from '../lib/live.js';
import { ask } from '../parts/dialog.js';
import { button, heading, loaded } from '../parts/layout.js';
import { pagedTable } from '../parts/table.js';
import { badge, joined, NONE, nodeLink } from '../parts/text.js';
import { html } from '../vendor/lit-html/lit-html.js';

/** @param {Context} context */
export function storesView({ session }) {
  // A token is valid for only one store, and the console takes those of the main one.
  const opens = (/** @type {Store} */ it) => !it.archived && (session.owner || it.name === 'main');
  const list = (/** @type {Reply<'listStores'>} */ { stores }) =>
    pagedTable({
      label: 'Filter by name',
      rows: stores,
      text: (it) => it.name,
      columns: [
        ['Store', (it) => (opens(it) ? html`<a href=${href(['stores', it.name])}>${it.name}</a>` : it.name)],
        ['Entries', (it) => (it.archived ? badge('archived') : it.entries === null ? NONE : number(it.entries))],
        ['Replicated to', (it) => (it.only_for ? joined(it.only_for, nodeLink) : 'all members')],
        ['Id', (it) => html`<code>${short(it.store)}</code>`],
      ],
    });
  return html`${heading({
    title: 'Stores',
    summary: html`Eventually consistent keys: any node can write, even alone. For locks and a cluster-wide
      compare-and-swap, see the <a href=${href(['registry'])}>registry</a>.`,
    actions: session.owner && button('New store', create, 'primary'),
  })}${loaded(watch('/v1/stores'), list)}`;
}

function create() {
  ask({
    title: 'New store',
    text: 'It is replicated to every member, and has its own keys and access tokens.',
    verb: 'Create',
    fields: [{ name: 'name', label: 'Name' }],
    command: ({ name }) => quorate('store', 'create', name),
    run: (values) => send('POST', '/v1/stores', values).then(() => 'The store was created.'),
  });
}
