// Creating and editing a definition. The API exchanges JSON, but people know definitions as TOML files.

import { href } from '../lib/address.js';
import { get, hasStatus, url } from '../lib/api.js';
import { diff } from '../lib/diff.js';
import { quorate } from '../lib/format.js';
import { ask } from '../parts/dialog.js';
import { html } from '../vendor/lit-html/lit-html.js';
import { perform } from './apps.js';

const CONTEXT_LINES = 2;
const EDITOR_ROWS = 14;
// The application of `quorate dev --sample` has port 8080.
const SAMPLE = `name = "hello"
run = ["python3", "-m", "http.server", "8000"]
ready = "tcp:8000"
`;

/** Most visits need no TOML. */
const toml = () => import('../vendor/smol-toml/index.js');

/**
 * @param {string} name
 * @param {AbortSignal} [signal]
 */
export async function readDefinition(name, signal) {
  /** @type {Reply<'showApp'>} */
  const { definition } = await get(url`/v1/apps/${name}/definition`, signal);
  return (await toml()).stringify(Object.assign({ name }, definition));
}

export function create() {
  ask({
    title: 'Run an application',
    text: 'The program must be installed on each node that may run it.',
    verb: 'Run',
    fields: [{ name: 'text', label: 'Definition (TOML)', value: SAMPLE, rows: EDITOR_ROWS }],
    command: () => quorate('app', 'apply', 'FILE.toml'),
    run: async ({ text }) => {
      const definition = (await toml()).parse(text);
      const { name } = definition;
      if (typeof name !== 'string' || name === '') throw new Error('the definition needs a `name`');
      const existing = await readDefinition(name).catch((it) => (hasStatus(it, 404) ? '' : Promise.reject(it)));
      if (existing) throw new Error(`\`${name}\` exists: edit its definition, or choose another name`);
      const message = await perform('PUT', url`/v1/apps/${name}`, `${name} is starting.`, definition);
      location.hash = href(['apps', name]);
      return message;
    },
  });
}

/**
 * @param {string} name
 * @param {string} before
 */
export function edit(name, before) {
  ask({
    title: `Edit ${name}`,
    text: 'The program restarts if the change affects it. A rollback returns to the present definition.',
    verb: 'Apply',
    fields: [{ name: 'text', label: 'Definition (TOML)', value: before, rows: EDITOR_ROWS }],
    preview: ({ text }) => changes(before, text),
    command: () => quorate('app', 'apply', `${name}.toml`),
    run: async ({ text }) => {
      const definition = (await toml()).parse(text);
      if ((await readDefinition(name)) !== before) {
        throw new Error('the definition has changed since you opened it: copy your changes, and open it again');
      }
      return perform('PUT', url`/v1/apps/${name}`, `${name} has the new definition.`, definition);
    },
  });
}

/**
 * @param {string} name
 * @param {number} number The deploy to whose version it returns.
 */
export function rollBack(name, number) {
  ask({
    title: `Roll back ${name} to deploy ${number}?`,
    text: 'That is the last other version that was ready. It restarts if the change affects it. Its data is not rolled back.',
    verb: 'Roll back',
    isDestructive: true,
    command: () => quorate('app', 'rollback', name),
    run: async () => {
      // A second rollback would return to the version that the first one has undone.
      const { deployment } = /** @type {App} */ (await get(url`/v1/apps/${name}`));
      if (deployment?.rollback_to !== number) {
        throw new Error(
          'the definition has changed since you opened this: close it, and look at the application again',
        );
      }
      return perform('POST', url`/v1/apps/${name}/rollback`, `${name} has the version of deploy ${number}.`);
    },
  });
}

/** @param {Deploy} deploy */
export function rollBackTo({ name, number }) {
  ask({
    title: `Return ${name} to deploy ${number}?`,
    text: 'It restarts with that version. Its data is not rolled back.',
    verb: 'Roll back',
    isDestructive: true,
    command: () => quorate('app', 'rollback', name, `${number}`),
    run: () =>
      perform('POST', url`/v1/apps/${name}/rollback?number=${number}`, `${name} has the version of deploy ${number}.`),
  });
}

/**
 * @param {string} before
 * @param {string} after
 */
function changes(before, after) {
  const lines = diff(before, after);
  const isNearChange = (/** @type {number} */ index) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some((it) => it.sign !== ' ');
  const shown = lines.filter((_, index) => isNearChange(index));
  if (shown.length === 0) return html`<small>No changes yet.</small>`;
  return html`<div class="diff" role="group" aria-label="Changes">${shown.map(({ sign, text }) => {
    if (sign === '+') return html`<ins>+ ${text}</ins>`;
    return sign === '-' ? html`<del>- ${text}</del>` : html`<span>  ${text}</span>`;
  })}</div>`;
}
