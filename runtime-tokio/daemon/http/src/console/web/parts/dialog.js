// The dialog through which every action passes. It states the consequence, shows the equivalent command, and asks.

import { capitalized } from '../lib/format.js';
import { refresh } from '../lib/live.js';
import { html, nothing, render } from '../vendor/lit-html/lit-html.js';
import { button, command, notice } from './layout.js';
import { sentence } from './text.js';
import { toast } from './toast.js';

const DRAFT_WARNING = 'Your changes are not saved. Press Escape again to discard them.';

/** @typedef {Record<string, string>} Values */

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [value]
 * @property {string} [hint]
 * @property {boolean} [isOptional]
 * @property {number} [rows] Makes it a text area.
 * @property {boolean} [isSecret] Hides what is typed into a text area. A password field would drop line breaks.
 * @property {[string, string][]} [options] Makes it a choice among these values, each with its label.
 */

/**
 * @typedef {object} Action
 * @property {string} title
 * @property {unknown} text What will happen.
 * @property {string} [verb] The label of the button that calls `run`.
 * @property {boolean} [isDestructive]
 * @property {Field[]} [fields]
 * @property {(values: Values) => unknown} [preview]
 * @property {(values: Values) => string} [command]
 * @property {(values: Values) => Promise<string | Action>} [run] Returns a message, or the next step.
 */

/** @param {Action} action */
export function ask(action) {
  const dialog = document.createElement('dialog');
  const fields = action.fields ?? [];
  const values = Object.fromEntries(fields.map((it) => [it.name, it.value ?? it.options?.[0]?.[0] ?? '']));
  let isRunning = false;
  let failure = '';

  const change = (/** @type {{ target: HTMLInputElement }} */ { target }) => {
    values[target.name] = target.value;
    draw();
  };

  const submit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (isRunning || !action.run) return;
    isRunning = true;
    failure = '';
    draw();
    try {
      const outcome = await action.run({ ...values });
      dialog.close();
      if (typeof outcome === 'string') toast('good', outcome);
      else ask(outcome);
    } catch (error) {
      failure = capitalized(/** @type {Error} */ (error).message);
      if (!dialog.open) toast('bad', failure);
    }
    isRunning = false;
    draw();
    refresh();
  };

  const draw = () => {
    const confirm = html`<button class=${action.isDestructive ? 'danger solid' : 'primary'} aria-disabled=${isRunning}>
      ${isRunning ? 'Working…' : action.verb}
    </button>`;
    const form = html`<form @input=${change} @submit=${submit}>
      <h2>${action.title}</h2>
      <div>${action.text}</div>
      ${fields.map(field)} ${action.preview?.(values)}
      ${action.command ? html`<div><small>On the command line</small>${command(action.command(values))}</div>` : nothing}
      <div role="alert">${failure ? notice('bad', sentence(failure)) : nothing}</div>
      <div class="actions">
        ${button(action.run && !isRunning ? 'Cancel' : 'Close', () => dialog.close())}${action.run ? confirm : nothing}
      </div>
    </form>`;
    render(form, dialog);
  };

  dialog.setAttribute('aria-label', action.title);
  dialog.classList.toggle(
    'wide',
    fields.some((it) => it.rows),
  );
  const open = new AbortController();
  const hasDraft = () => fields.some((it) => it.rows && values[it.name] !== (it.value ?? ''));
  dialog.addEventListener('cancel', (event) => {
    if (!hasDraft() || failure === DRAFT_WARNING) return;
    event.preventDefault();
    failure = DRAFT_WARNING;
    draw();
  });
  addEventListener('beforeunload', (event) => hasDraft() && event.preventDefault(), { signal: open.signal });
  addEventListener('hashchange', () => isRunning || hasDraft() || !action.run || dialog.close(), {
    signal: open.signal,
  });
  dialog.addEventListener('close', () => {
    if (dialog.open || dialog.hasAttribute('data-suspended')) return;
    open.abort();
    dialog.remove();
  });
  draw();
  document.body.append(dialog);
  dialog.showModal();
  dialog.querySelector('textarea')?.setSelectionRange(0, 0);
  // Without a field the focus is on Cancel, so that a stray Enter changes nothing.
  /** @type {HTMLElement} */ (dialog.querySelector('input, select, textarea, .actions button')).focus();
}

/**
 * Hides the open dialogs, which would cover the sign-in form, or shows them again with what was typed.
 * @param {boolean} isSuspended
 */
export function suspendDialogs(isSuspended) {
  for (const dialog of document.querySelectorAll('dialog')) {
    if (isSuspended === dialog.hasAttribute('data-suspended')) continue;
    dialog.toggleAttribute('data-suspended', isSuspended);
    if (isSuspended) dialog.close();
    else dialog.showModal();
  }
}

/** @param {Field} field */
function field({ name, label, value = '', hint, isOptional, isSecret, rows, options }) {
  let control = html`<input name=${name} .value=${value} ?required=${!isOptional} autocomplete="off"
    autocapitalize="off" spellcheck="false">`;
  if (rows) {
    control = html`<textarea name=${name} .value=${value} ?required=${!isOptional} rows=${rows} autocomplete="off"
      autocapitalize="off" spellcheck="false" class=${isSecret ? 'secret' : nothing}></textarea>`;
  } else if (options) {
    const choices = options.map(([id, text]) => html`<option value=${id} ?selected=${id === value}>${text}</option>`);
    control = html`<select name=${name} required>${choices}</select>`;
  }
  return html`<label class="field"><span>${label}</span>${control}${hint ? html`<small>${hint}</small>` : nothing}</label>`;
}

/**
 * The step that shows a secret, which the node does not reveal again.
 * @param {string} title
 * @param {string} secret
 * @param {unknown} [use]
 * @returns {Action}
 */
export function revealed(title, secret, use) {
  return { title, text: html`<p>Copy it now: it is shown only once.</p>${command(secret)}${use}` };
}
