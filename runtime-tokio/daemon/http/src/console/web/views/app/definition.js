// An application's definition.

import { remove } from '../../actions/apps.js';
import { edit, readDefinition } from '../../actions/definition.js';
import { poll, SLOW_POLL_MS } from '../../lib/live.js';
import { button, loaded, panel } from '../../parts/layout.js';
import { html } from '../../vendor/lit-html/lit-html.js';

/** @param {App} app */
export function definitionTab({ name }) {
  const live = poll(`definition ${name}`, (signal) => readDefinition(name, signal), SLOW_POLL_MS);
  return loaded(live, (text) =>
    panel(`${name}.toml`, html`<pre>${text}</pre>`, [
      button('Remove', () => remove(name), 'danger'),
      button('Edit', () => edit(name, text), 'primary'),
    ]),
  );
}
