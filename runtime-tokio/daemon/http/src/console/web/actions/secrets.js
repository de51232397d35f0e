// Actions on secrets. A value goes to the node in a request's body, and appears in no command, address or message.

import { parse, request, url } from '../lib/api.js';
import { quorate } from '../lib/format.js';
import { ask } from '../parts/dialog.js';
import { notice } from '../parts/layout.js';
import { html, nothing } from '../vendor/lit-html/lit-html.js';
import { perform } from './apps.js';

const VALUE_ROWS = 3;

/**
 * @param {Secret[]} known
 * @param {string} [name] Without one, the dialog asks for it.
 */
export function setSecret(known, name) {
  const nameIn = (/** @type {import('../parts/dialog.js').Values} */ values) => name ?? values.name.trim();
  const unencrypted = notice('warn', 'This connection has no TLS, so the network can read the value.');
  ask({
    title: name ? `Replace ${name}` : 'New secret',
    text: html`<p>The value is encrypted for the nodes that need it, and is never shown again.</p>
      ${isSecureContext ? nothing : unencrypted}`,
    verb: 'Set',
    fields: [
      ...(name ? [] : [{ name: 'name', label: 'Name', hint: 'Also that of its variable, such as SMTP_PASSWORD.' }]),
      { name: 'value', label: 'Value', rows: VALUE_ROWS, isSecret: true },
    ],
    preview: (values) => consequence(known.find((it) => it.name === nameIn(values))),
    command: (values) => quorate('secret', 'set', nameIn(values) || 'NAME'),
    run: async (values) => {
      const path = url`/v1/secrets/${nameIn(values)}`;
      /** @type {Reply<'setSecret'>} */
      const { done, note } = await parse(await request('PUT', path, { body: values.value }));
      return `${nameIn(values)} is ${done}${note ? `, ${note}` : ''}.`;
    },
  });
}

/** @param {Secret} [replaced] */
function consequence(replaced) {
  if (!replaced) return nothing;
  const users =
    replaced.apps.length > 0 ? ` It is used by ${replaced.apps.join(', ')}: programs that receive it restart.` : '';
  return notice('warn', `The current value is not kept.${users}`);
}

/** @param {string} name */
export function removeSecret(name) {
  ask({
    title: `Remove ${name}?`,
    text: 'Its value is deleted on all nodes.',
    verb: 'Remove',
    isDestructive: true,
    command: () => quorate('secret', 'remove', name),
    run: () => perform('DELETE', url`/v1/secrets/${name}`, `${name} was removed.`),
  });
}
