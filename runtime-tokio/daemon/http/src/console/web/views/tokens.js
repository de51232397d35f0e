// The main store's access tokens, and the join tokens.

import { send, url } from '../lib/api.js';
import { display } from '../lib/bytes.js';
import { option, quorate } from '../lib/format.js';
import { SLOW_POLL_MS, watch } from '../lib/live.js';
import { ask, revealed } from '../parts/dialog.js';
import { button, empty, heading, loaded, panel } from '../parts/layout.js';
import { pagedTable, table } from '../parts/table.js';
import { NONE, time } from '../parts/text.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';

const TOKENS = '/v1/stores/main/tokens';

export function tokensView() {
  /** @type {import('../lib/live.js').Live<JoinToken[]>} */
  const { data: joining = [] } = watch('/v1/join-tokens', SLOW_POLL_MS);
  return html`${heading({
    title: 'Tokens',
    summary: 'An access token lets a program or a person use the API and this console.',
    actions: button('New token', create, 'primary'),
  })}
  ${loaded(watch(TOKENS, SLOW_POLL_MS), accessTokens)} ${joining.length > 0 ? joinTokens(joining) : nothing}`;
}

/** @param {Token[]} tokens */
function accessTokens(tokens) {
  if (tokens.length === 0) return empty('There are no access tokens.');
  return pagedTable({
    label: 'Filter by name or id',
    rows: tokens,
    text: (it) => `${it.name} ${it.id}`,
    columns: [
      ['Name', (it) => display(it.name)],
      ['Access', accessOf],
      ['Prefix', (it) => (it.prefix ? html`<code>${display(it.prefix)}</code>` : NONE)],
      ['Created', (it) => time(it.created_ms)],
      ['Expires', (it) => (it.expires_ms ? time(it.expires_ms) : 'never')],
      ['Id', (it) => html`<code>${it.id}</code>`],
      ['Actions', (it) => button('Revoke', () => revoke(it), 'danger')],
    ],
  });
}

/** @param {Token} token */
function accessOf({ admin, invalid_here, read_only, write_only }) {
  if (admin) return invalid_here ? 'admin, invalid on this node' : 'admin';
  return read_only ? 'read-only' : write_only ? 'write-only' : 'read and write';
}

/** @param {JoinToken[]} tokens */
function joinTokens(tokens) {
  return panel(
    'Join tokens',
    table(tokens, [
      ['Id', (it) => html`<code>${it.id}</code>`],
      ['Role', (it) => it.role],
      ['Expires', (it) => time(it.expires_ms)],
      ['Actions', (it) => button('Revoke', () => revokeJoinToken(it), 'danger')],
    ]),
  );
}

function create() {
  /** @type {[string, string][]} */
  const options = [
    ['read-only', 'Read-only'],
    ['all', 'Read and write'],
    ['write-only', 'Write-only'],
    ['admin', 'Admin: everything, including running programs'],
  ];
  ask({
    title: 'New access token',
    text: 'Every node of the mesh accepts it. An admin token is accepted only by this node.',
    verb: 'Create',
    fields: [
      { name: 'name', label: 'Name' },
      { name: 'access', label: 'Access', options },
      { name: 'prefix', label: 'Key prefix', hint: 'A token with a prefix cannot sign in here.', isOptional: true },
      { name: 'expires', label: 'Expires after', value: '90d', hint: 'Leave it empty for never.', isOptional: true },
    ],
    command: ({ name, access, prefix, expires }) => {
      const rights = access === 'all' ? [] : [`--${access}`];
      return quorate(
        'token',
        'create',
        name,
        ...rights,
        ...option('--prefix', prefix),
        ...option('--expires', expires),
      );
    },
    run: async ({ name, access, prefix, expires }) => {
      const rights = {
        read_only: access === 'read-only',
        write_only: access === 'write-only',
        admin: access === 'admin',
      };
      /** @type {Reply<'createToken'>} */
      const { token } = await send('POST', TOKENS, { name, prefix, expires: expires || undefined, ...rights });
      return revealed('Access token', token);
    },
  });
}

/** @param {Token} token */
function revoke({ id, name }) {
  ask({
    title: `Revoke ${display(name)}?`,
    text: 'Whoever uses this token loses access. This cannot be undone.',
    verb: 'Revoke',
    isDestructive: true,
    command: () => quorate('token', 'revoke', id),
    run: () => send('DELETE', TOKENS + url`/${id}`).then(() => 'The token was revoked.'),
  });
}

/** @param {JoinToken} token */
function revokeJoinToken({ id }) {
  ask({
    title: `Revoke the join token ${id}?`,
    text: 'No more nodes can join with it. Those that have joined stay.',
    verb: 'Revoke',
    isDestructive: true,
    command: () => quorate('join-token', 'revoke', id),
    run: () => send('DELETE', url`/v1/join-tokens/${id}`).then(() => 'The join token was revoked.'),
  });
}
